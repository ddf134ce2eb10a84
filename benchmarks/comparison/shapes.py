"""Large values as programs pass them: a conversation, a JSON response, and rows as models."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import pydantic

START = datetime(2026, 1, 5, 9, tzinfo=UTC)


class Text(pydantic.BaseModel):
    kind: Literal["text"] = "text"
    content: str


class ToolCall(pydantic.BaseModel):
    kind: Literal["call"] = "call"
    id: str
    name: str
    arguments: dict[str, Any]


class Message(pydantic.BaseModel):
    role: Literal["user", "assistant", "tool"]
    parts: list[Annotated[Text | ToolCall, pydantic.Field(discriminator="kind")]]
    at: datetime
    tokens: int | None = None


def message_of(number: int) -> Message:
    arguments = {"query": f"coffee {number}", "limit": 5, "filters": {"in_stock": True}}
    parts = [
        Text(content=f"Reply {number}. " + "These beans are roasted to order. " * 16),
        ToolCall(id=f"call_{number:08}", name="search", arguments=arguments),
    ]
    return Message(role="assistant", parts=parts, at=START + timedelta(seconds=number), tokens=9)


def conversation() -> list[Message]:
    return [message_of(number) for number in range(60)]


def reply(messages: list[Message]) -> Message:
    return message_of(len(messages))


def response() -> dict[str, Any]:
    def user(number: int) -> dict[str, Any]:
        url = f"https://example.com/users/{number}"
        return {"id": number, "login": f"user{number}", "url": url, "admin": False}

    tickets = [
        {
            "id": number,
            "title": f"Bag {number} arrived torn",
            "state": "open",
            "user": user(number),
            "assignees": [user(number + 1), user(number + 2)],
            "labels": [
                {"name": "bug", "color": "cc3344"},
                {"name": f"{number % 7}", "color": None},
            ],
            "score": number / 7,
            "body": "The box was not damaged. " * 4,
        }
        for number in range(200)
    ]
    return {"stage": 0, "items": tickets}


def rescore(data: dict[str, Any]) -> dict[str, Any]:
    items = [item | {"score": item["score"] + 1} for item in data["items"]]
    return {"stage": data["stage"] + 1, "items": items}


class Invoice(pydantic.BaseModel):
    id: UUID
    customer: str
    due: datetime
    total: Decimal
    reminders: int


def invoices() -> list[Invoice]:
    return [
        Invoice(
            id=UUID(int=number * 104_729),
            customer=f"customer-{number}@example.com",
            due=START + timedelta(hours=number),
            total=Decimal(number) / 4,
            reminders=0,
        )
        for number in range(500)
    ]


def remind(rows: list[Invoice]) -> list[Invoice]:
    return [row.model_copy(update={"reminders": row.reminders + 1}) for row in rows]


def query_result() -> list[dict[str, Any]]:
    return [
        {
            "id": n,
            "sku": f"SKU-{n:06}",
            "title": f"Arabica coffee beans, bag {n:06}",
            "kg": n / 7,
            "cents": 950,
        }
        for n in range(1000)
    ]


def count(rows: list[dict[str, Any]]) -> int:
    return len(rows)
