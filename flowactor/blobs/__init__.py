"""Large values in a store outside the cluster, and the small references that workflows pass around.

The engine sees only the reference, a dataclass with an id, a size and a key, so blobs need no
replicated rule. ``backups`` deletes unreferenced blobs.

Ids begin with ``fablob_``, and keys with ``fablobkey_``. Both can thus be recognized without types
(``codec/blob_ids.py``):

- A backup finds references by searching bytes for ids. Whatever compresses or encrypts a value must
  list its ids in the clear.
- ``payload_to_json``, which the dashboard and the command line use, hides keys. The JSON of the
  HTTP API and of workers keeps them.
- An upload refuses content that has a key in it, because no backup would find that reference.
"""
