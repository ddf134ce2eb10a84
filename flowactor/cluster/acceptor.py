"""Accepts incoming connections: serves clients and workers, hands peers to their links, and tells
everyone else why it is refused.

A node that was down learns only here that it was removed from the cluster meanwhile, or that its
data directory is an old copy. A removal is final and applies to one data directory. So any node
that has applied it may report it, even if its own log is far behind.

Both sides first send a ``Hello``, whose optional fields are read with ``facts_of``. A worker
connects as a client that has the field ``WORKER_FACT``. The caller's ``Account`` comes from its
token, or else from its TLS certificate (``certified``). ``EVERYTHING`` is the account with all
rights.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from flowactor.cluster.api.access import Access
from flowactor.cluster.api.client_connection import refuse_unanswered, serve_client
from flowactor.cluster.api.token_connection import REVOKED, TokenConnections
from flowactor.cluster.peers.connections import TWO_CLUSTERS, PeerConnections
from flowactor.cluster.peers.directory_versions import VersionTracker
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.errors import Refused
from flowactor.identity import NodeId
from flowactor.observability.events import AccountRefused, ForeignCluster, Observer
from flowactor.placement.state import Topology
from flowactor.ports import Connection
from flowactor.protocol.validation import Serve, readable_at
from flowactor.protocol.workers import WORKER_FACT, WORKER_PROTOCOL
from flowactor.security import EVERYTHING, Account, Role, TokenFile
from flowactor.transport.hello import (
    CLIENT,
    OLD_COPY,
    PEER,
    Hello,
    OtherCluster,
    facts_of,
    greet,
    level_of,
)


class ConnectionAcceptor:
    """Handles the incoming connections of a node.

    Args:
        hello: returns this node's hello; called for every connection.
        links: the connections to peers.
        topology: returns the cluster as this node has applied it.
        directory_versions: recognizes old copies of data directories.
        serve: answers requests.
        observer: receives an event if a node of another cluster connects, and the events of
            ``Access``.
        tokens: the tokens that clients may present.
        workers: serves the connections of workers.
        audits_all: also report the changes of clients without a certificate or token.

    Attributes:
        clients: the number of clients that are connected.
    """

    def __init__(
        self,
        *,
        hello: Callable[[], Hello],
        links: PeerConnections,
        topology: Callable[[], Topology],
        directory_versions: VersionTracker,
        serve: Serve,
        observer: Observer,
        workers: WorkerPool,
        tokens: TokenFile | None = None,
        audits_all: bool = False,
    ) -> None:
        # The account of clients without a certificate or token. None skips checks and audits.
        self._anonymous: Final = EVERYTHING if audits_all else None
        self._tokens: Final = None if tokens is None else TokenConnections(tokens)
        self._workers: Final = workers
        self._hello: Final = hello
        self._links: Final = links
        self._topology: Final = topology
        self._directory_versions: Final = directory_versions
        self._serve: Final = serve
        self._observer: Final = observer
        # The foreign cluster that was reported last.
        self._reported_cluster = ""
        self.clients = 0

    async def receive(self, connection: Connection, *, is_own_program: bool = False) -> None:
        """Serve one connection until it ends. A client with ``is_own_program`` is a process that
        shares this node, so like ``node.client`` it has all rights and is not audited.

        Raises:
            WorldError: as ``greet``, and when the connection ends.
        """
        hello = self._hello()
        certified: Account | None = getattr(connection, "account", None)
        refusal = partial(self._refusal_for, connection.remote, certified)
        try:
            # ``greet`` raises if ``refusal`` returns a reason. The code below relies on that: it
            # does not check a peer's certificate or membership again.
            theirs = await greet(connection, hello, refusal, gone=self._gone)
        except OtherCluster as error:
            self._report_foreign_node(connection.remote, hello, error.theirs)
            return
        # A third role, ``KNOCK``, only asks whether it is still a member. The greeting has answered
        # it.
        if theirs.role != CLIENT:
            self._links.greeted(theirs)
        if theirs.role == PEER:
            await self._links.use_incoming(NodeId(theirs.node), connection, self._serve)
        elif theirs.role == CLIENT and "token" in facts_of(theirs):
            await self._serve_token(connection, theirs)
        elif theirs.role == CLIENT:
            is_worker = WORKER_FACT in facts_of(theirs)
            is_own_client = is_own_program and not is_worker
            account = None if is_own_client else (certified or self._anonymous)
            await self._serve_account(connection, theirs, account)

    async def watch_tokens(self) -> None:
        """Close the connections whose tokens are revoked. Runs as long as the node."""
        if self._tokens is None:
            await trio.lowlevel.checkpoint()
        else:
            await self._tokens.watch()

    async def _serve_account(
        self,
        connection: Connection,
        theirs: Hello,
        account: Account | None,
        unanswered: dict[int, bool] | None = None,
    ) -> None:
        """Serve a client or a worker. Without an account, nothing is checked or audited."""
        level = level_of(theirs)
        if WORKER_FACT in facts_of(theirs):
            await self._workers.serve(connection, account or EVERYTHING, level)
            return
        serve = readable_at(level, self._serve)
        if account is not None:
            serve = Access(account, serve, self._observer, connection.remote).request
        self.clients += 1
        try:
            await serve_client(connection, serve, self._observer, level, unanswered)
        finally:
            self.clients -= 1

    async def _serve_token(self, connection: Connection, theirs: Hello) -> None:
        """Serve a connection until its token is revoked or changed. After a change, the other side
        connects again and repeats its requests, so the new rights decide.
        """
        account = self._token_of(theirs)
        reason = REVOKED
        if self._tokens is not None and account and not _why_no_worker(account, theirs):
            # ``serve_client`` keeps the numbers of the open requests here, with True for a change.
            unanswered: dict[int, bool] = {}
            with self._tokens.guarded(connection, facts_of(theirs)["token"], account) as guarded:
                await self._serve_account(guarded, theirs, account, unanswered)
            if (reason := guarded.refusal) == REVOKED:
                await refuse_unanswered(connection, unanswered, Refused(reason))
        name, role = (account.name, account.role.value) if account else (EVERYTHING.name, "")
        self._observer(AccountRefused(name, role, connection.remote, "use token", "", reason))
        await connection.aclose(reason)

    def _refusal_for(self, remote: str, certified: Account | None, theirs: Hello) -> str | None:
        """Return why a connection must be refused, or None to accept it. A refusal of a client, a
        worker or a certificate is also reported for the audit log.
        """
        if theirs.role == CLIENT:
            account = self._account_of(certified, theirs)
            if account is None:
                reason = "this node does not know the token"
            elif reason := _why_no_worker(account, theirs):
                certified = account  # so that the event below names the refused account
            else:
                return None
        elif certified is not None and certified.role is not Role.NODE:
            reason = (
                f"the certificate of {certified.name} is a client certificate, not a node"
                " certificate"
            )
        else:
            return self._links.refusal_for(theirs)
        name, role = (certified.name, certified.role.value) if certified else (EVERYTHING.name, "")
        self._observer(AccountRefused(name, role, remote, "connect", "", reason))
        return reason

    def _account_of(self, certified: Account | None, theirs: Hello) -> Account | None:
        """The rights of a client or worker; None if its token is unknown."""
        return self._token_of(theirs) if "token" in facts_of(theirs) else certified or EVERYTHING

    def _token_of(self, theirs: Hello) -> Account | None:
        """The account of the token in a hello. It replaces the certificate's account."""
        token = facts_of(theirs).get("token")
        return None if token is None or self._tokens is None else self._tokens.tokens.find(token)

    def _gone(self, theirs: Hello) -> str:
        """Return why the peer can never take part again with its data directory, or ""."""
        known = self._topology().nodes.get(NodeId(theirs.node))
        if known is None or known.disk != theirs.disk:
            return ""
        if known.state.is_gone:
            return known.state.value
        # This is None unless the version of the peer's directory has gone backwards.
        version = self._directory_versions.expected(theirs)
        return "" if version is None else f"{OLD_COPY}{version}"

    def _report_foreign_node(self, address: str, mine: Hello, theirs: Hello) -> None:
        """Report a node of another cluster. It will try again and again, but is reported once."""
        if theirs.cluster == self._reported_cluster:
            return
        self._reported_cluster = theirs.cluster
        reason = (
            f"its node {theirs.node} takes this node, which is in cluster {mine.cluster}, for a"
            f" member. {TWO_CLUSTERS}"
        )
        self._observer(ForeignCluster(address, theirs.cluster, reason))


def _why_no_worker(account: Account, theirs: Hello) -> str:
    """Return the reason to refuse a worker. It is empty for a client, or if there is none."""
    version = facts_of(theirs).get(WORKER_FACT)
    if version not in (None, WORKER_PROTOCOL):
        return f"this node knows version {WORKER_PROTOCOL} of the worker protocol, not {version}"
    if version is None or account.may(Role.WORKER):
        return ""
    return f"a worker needs the role worker, and {account.name} has the role {account.role.value}"
