"""Authentication and authorization: roles, accounts, tokens and certificates, and the keys that
encrypt stored values.

Accounts and roles are local to a node, and never reach a replicated log. ``cluster.api.access``
checks each request. The roles ``reader``, ``operator``, ``admin`` and ``node`` each include the
ones before them. ``worker`` is separate, and only ``admin`` and ``node`` include it.

Keys are never replicated. ``status`` asks each node for its key ids and their fingerprints
(``protocol/key_views.py``), and compares them.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.security.accounts import EVERYTHING, Account, Role
    from flowactor.security.tokens import TokenFile, Tokens, new_token
else:
    import_on_first_use()

__all__ = ["EVERYTHING", "Account", "Role", "TokenFile", "Tokens", "new_token"]
