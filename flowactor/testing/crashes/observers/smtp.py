"""Lets the crash test observe the emails that are sent through ``smtplib`` and aiosmtplib."""

import email
import email.policy
from typing import Any, Final

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.patching import cover, observe

EMAIL: Final = "an email"


def an_email(to: object, subject: object, text: object) -> Effect:
    """Describe an email as an effect. Other headers are left out, because they are generated."""
    content = {"to": str(to), "subject": str(subject), "text": str(text)}
    return Effect(EMAIL, is_message=True, content=content)


def _data(_client: Any, *args: Any, **options: Any) -> Effect:
    """Describe the email that a call of ``SMTP.data`` sends, in either library."""
    data = next(iter(args), None) or options.get("msg") or options.get("message") or b""
    data = data.encode(errors="replace") if isinstance(data, str) else data
    message = email.message_from_bytes(data, policy=email.policy.default)
    body: Any = message.get_body(("plain", "html"))
    text = (body and body.get_payload(decode=True)) or b""
    return an_email(message["To"], message["Subject"], text.decode(errors="replace").strip())


def install() -> None:
    """Observe DATA, the only command that delivers an email. ``cover`` hides the other traffic."""
    observe("smtplib:SMTP.data", _data)
    cover("smtplib:SMTP.send")
    observe("aiosmtplib.smtp:SMTP.data", _data)
    cover("aiosmtplib.smtp:SMTP.execute_command", "aiosmtplib.smtp:SMTP.connect")
    cover("aiosmtplib.smtp:SMTP.starttls")
