"""Visits the dashboard over TLS with a given account."""

import ssl

from flowactor.security.certificates import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE
from tests.web.conftest import Visitor


def visit(site, name):
    context = ssl.create_default_context(cafile=site.folder / "node" / AUTHORITY_FILE)
    if name:
        context.load_cert_chain(
            site.folder / name / CERTIFICATE_FILE, site.folder / name / KEY_FILE
        )
    return Visitor(base_url=site.url, verify=context, timeout=30, trust_env=False)
