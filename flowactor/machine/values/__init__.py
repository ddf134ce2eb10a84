"""Users' values inside records: how they are found, sealed, shared and compared.

To the state machine, an argument, a result or a failure is opaque. It has neither the user's
classes nor the encryption keys, so everything here works on encoded bytes.

- ``record_values`` finds and replaces the values in any record.
- ``sealed_records`` and ``sealed_failures`` compress and encrypt them before they enter the log,
  and open them afterwards. The nodes call these modules, and the state machine never does.
- ``repeated_values`` says which values may be deltas, and which must contain only their own data.
- ``shared_values`` lets a history row refer to bytes that an earlier row already holds.
- ``input_digests`` and ``fingerprints`` tell whether a repeated request carries the same values.
- ``failure_members`` reads the members of a failure that was an exception group.
"""
