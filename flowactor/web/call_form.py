"""Shows the form of a call, and sends the call once the form is valid.

A form has one of three modes. ``fields`` has a control for each value. ``json`` takes the JSON of
the HTTP API. ``untyped`` is the fallback if no node can tell the types, and takes the JSON of the
command line.

The dashboard never imports the app. It sends ``ReadCallType`` to a node that has the code, which
answers with a schema and converts the JSON.
"""

import json
from http import HTTPStatus
from typing import Any, Final

from attrs import Factory, define
from starlette.responses import Response

from flowactor.client.calls.encoded import EncodedCalls
from flowactor.codec.json.numbers import exact_json
from flowactor.codec.json.schema import Schema
from flowactor.codec.json.typed_input import TypedInput
from flowactor.errors import (
    AlreadyExists,
    DeadlineExceeded,
    FlowactorError,
    Forbidden,
    NotFound,
)
from flowactor.protocol.call_types import CallType
from flowactor.web.calls import Arguments, CallResult, FormCall, PromiseCall, StartCall
from flowactor.web.typed_forms.fields import EDIT, FormField, build_fields, focus_of
from flowactor.web.visit import Visit

_FIELDS: Final = "fields"
_JSON: Final = "json"
_UNTYPED: Final = "untyped"
_NO_OPTIONS: Final[Schema] = {"properties": {}}


@define
class CallForm:
    """The state of a form, as its template needs it.

    Attributes:
        options: the fields that are not arguments, such as the id of a new run.
        found: the declared type, if it is known. Otherwise ``unknown`` says why not.
        arguments: the fields of the arguments, in the mode ``fields``.
        text: the arguments in the other modes, whose errors are ``text_errors``.
        failure: why the call has failed, if that concerns no single field.
        is_pending: the call may have taken effect, and sending it again will tell.
    """

    visit: Visit
    call: FormCall
    options: FormField
    mode: str
    text: str
    found: CallType | None = None
    unknown: str = ""
    arguments: FormField | None = None
    text_errors: list[str] = Factory(list)
    failure: str = ""
    is_pending: bool = False
    result: CallResult | None = None

    @property
    def groups(self) -> list[FormField]:
        return [self.options, *filter(None, [self.arguments])]

    @property
    def has_errors(self) -> bool:
        return bool(self.text_errors) or not all(group.is_valid for group in self.groups)

    @property
    def focus(self) -> str:
        return next(filter(None, (focus_of(x, self.visit.form) for x in self.groups)), "")

    def page(self, template: str, **values: Any) -> Response:
        """Answer with a page that shows this form."""
        status = HTTPStatus.BAD_REQUEST if self.has_errors or self.failure else HTTPStatus.OK
        if self.is_pending:
            status = HTTPStatus.ACCEPTED
        return self.visit.page(template, status, call=self, **values)

    async def load(self, arguments: str = "") -> TypedInput | None:
        """Ask the cluster for the type, and let it convert ``arguments``."""
        request = self.call.type_request(arguments)
        self.found = await EncodedCalls(self.visit.client).type_of(request)
        return self.found.input

    async def submit(self) -> Response | None:
        """Make the call. Returns None if the form has to be shown again."""
        try:
            arguments = await self._converted()
            if self.has_errors:
                return None
            outcome = await self.call.send(self.visit, arguments, self.options.value)
        except Forbidden:
            raise
        except FlowactorError as error:
            self._show(error)
            return None
        if isinstance(outcome, Response):
            return outcome
        self.result = outcome
        return None

    async def _converted(self) -> Arguments:
        """Return the arguments to send. If their types are known, a node validates and encodes
        them, and its complaints are added to the form.
        """
        if self.mode == _UNTYPED:
            return self.text.strip() or ("null" if isinstance(self.call, PromiseCall) else "[]")
        if self.arguments is not None:
            self.text = exact_json(self.arguments.value)
        converted = await self.load(self.text.strip() or "{}")
        assert converted is not None, "the request names a call"
        if self.arguments is not None:
            self.arguments.show_problems(converted.problems)
        else:
            # A path begins with a dot, as in ".order.id", and is empty for the input as a whole.
            self.text_errors = [
                f"{path[1:]}: {problem}" if path else problem
                for path, problem in converted.problems
            ]
        return converted.payload

    def _show(self, error: FlowactorError) -> None:
        """Put the error of a failed call on the form."""
        if isinstance(error, AlreadyExists) and isinstance(self.call, StartCall):
            self.options.show_problems([(".id", str(error))])
            return
        self.failure = str(error)
        self.is_pending = error.outcome_unknown or isinstance(error, DeadlineExceeded)


async def open_form(
    visit: Visit, call: FormCall, options: Schema = _NO_OPTIONS, unknown: str = ""
) -> CallForm | Response:
    """Build a form from what the browser has sent, and make the call if that was asked for.

    Args:
        visit: the request.
        call: what the form sends.
        options: the schema of its fields other than the arguments.
        unknown: why the types are unknown, if the caller has already found that out.

    Returns:
        The form to show, or else the response that leads on from a successful call.
    """
    sent = visit.form
    # ``sent`` has the posted fields, whereas ``asked`` reads the URL's query string.
    mode = sent.get("mode") or (_JSON if visit.asked("json") else _FIELDS)
    text = sent.get("arguments", "")
    fields = build_fields(options, "option", sent)
    form = CallForm(visit, call, fields, mode, text, unknown=unknown)
    if not unknown and mode != _UNTYPED:
        await _add_arguments(form)
    # A new form can fall back to untyped JSON. A form that was filled in with types cannot.
    if form.unknown and not sent.get("mode"):
        form.mode = _UNTYPED
    is_stalled = form.unknown and form.mode != _UNTYPED
    if is_stalled:
        form.failure = f"Nothing was sent, because the types cannot be read now: {form.unknown}"
    # ``EDIT`` is sent by the buttons that only change the form, such as the one that adds a row.
    if visit.request.method == "POST" and EDIT not in sent and not is_stalled:
        return await form.submit() or form
    wants_json = sent.get(EDIT) == _JSON
    if wants_json and form.arguments and any(x.is_unreadable for x in form.arguments.walk()):
        return form  # the JSON would lack that input, so the user has to correct it first
    for field in (each for group in form.groups for each in group.walk()):
        field.errors.clear()  # nothing has been submitted yet
    if wants_json and form.arguments is not None:
        form.text = exact_json(form.arguments.value, indent="  ")
        form.mode = _JSON
        form.arguments = None
    return form


async def _add_arguments(form: CallForm) -> None:
    """Load the call's type and build its fields, or note in ``form.unknown`` why that failed."""
    try:
        typed_input = await form.load()
    except FlowactorError as error:
        if not is_type_unknown(error):
            raise
        form.unknown = str(error)
        return
    if typed_input is not None and form.mode == _FIELDS:
        form.arguments = build_fields(json.loads(typed_input.schema), "arg", form.visit.form)


def is_type_unknown(error: FlowactorError) -> bool:
    """True if a request for a type has failed, although the call itself may be possible."""
    return not isinstance(error, Forbidden | NotFound)
