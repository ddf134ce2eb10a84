"""Email through ``smtplib`` and aiosmtplib."""

from typing import Any, Final

from flowactor.testing.crashes.effects import Effect
from flowactor.testing.crashes.patching import cover, observe

EMAIL: Final = Effect("an email", is_message=True)


def _data(*_: Any, **__: Any) -> Effect:
    return EMAIL


def install() -> None:
    """Register the patches. Only the command DATA delivers anything."""
    observe("smtplib:SMTP.data", _data)
    cover("smtplib:SMTP.send")
    observe("aiosmtplib.smtp:SMTP.data", _data)
    cover("aiosmtplib.smtp:SMTP.execute_command", "aiosmtplib.smtp:SMTP.connect")
    cover("aiosmtplib.smtp:SMTP.starttls")
