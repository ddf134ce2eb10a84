"""Who may do what: roles, accounts and tokens, and the files that prove who somebody is."""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.security.accounts import EVERYTHING, Account, Role
    from flowactor.security.tokens import TokenFile, Tokens, new_token
else:
    import_on_first_use()

__all__ = ["EVERYTHING", "Account", "Role", "TokenFile", "Tokens", "new_token"]
