"""Integrations with other libraries. Each needs an extra, and uses only flowactor's public API.

Each integration follows these rules:

- It uses only ``import flowactor as fa`` and ``flowactor.extending``, so a user can copy it to
  support another library. ``tests/tidy/test_integrations.py`` checks this. The engine never imports
  an integration.
- Its module calls ``extras.require`` before it imports the library, so that the error for a missing
  library says what to install.
- Its guide in ``docs/integrations/`` starts with a complete program and names the tested versions.
- Its tests are in ``tests/ext/``, and run only when you name them. The fixture ``postgres``
  provides an empty database.
"""
