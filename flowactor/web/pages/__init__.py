"""The pages of the dashboard: functions from a ``Visit`` to a response.

To add a page, write its function and list it in ``routes``. The parts of a run's page are in
``panels``, and the buttons are in ``actions``. Pages are rendered on the server, make no request to
another host, and work without JavaScript.

Actions are forms that post and then redirect. ``submissions`` makes each take effect once.
A bulk action starts a run in the cluster, and its page only shows the progress.

The script adds keyboard shortcuts, and reloads the page every few seconds to patch what has
changed. It matches elements by name and ``id``, so rows and forms that come and go need an ``id``.

``visit.asked`` and ``visit.number`` read URL parameters, and return "" or 0 for a missing one.

Invariants:

1. Templates escape all values. No page has an inline script or style.
2. Workflow ids are query parameters, because an id can be any string and browsers normalize paths.
3. A page shows a bounded number of runs and events.
4. A form must come from the site's own origin, and repeat the CSRF token from its cookie.
5. Headers from a reverse proxy affect links and cookies, but never grant access.
6. Pages reach the cluster only through ``Visit.client``. On a node, that client has the visitor's
   rights and its changes are audited, so a panel checks roles only to hide what would be refused.
7. The visitor's token is checked again after a form arrives, and before a page is sent.

``tests/processes/test_dashboard.py`` tests the pages in Chromium, and ``python -m docs.images.take
FOLDER`` takes screenshots.
"""
