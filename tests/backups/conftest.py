from tests.cluster.conftest import tmp_path  # noqa: F401
from tests.stores.s3 import s3, s3_server  # noqa: F401
