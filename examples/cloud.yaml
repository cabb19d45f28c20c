# A pool for each zone of two-regions.yaml, all on this machine's Incus. See docs/cloud/machines.md.
#
#   make up MANIFEST=examples/cloud.yaml
#
# That command installs and starts Incus and OVN, and fills in its address and the `certificate_fingerprint` of `incus info`.
# In production, each pool has its own Incus cluster. Its `address_range` is a part of the uplink, here 10.201.0.0/16.

kind: Pool
metadata: { name: dev-chengdu }
spec:
  zone: dev-test
  data_center: chengdu-1
  address_range: 10.201.1.0/24
  share_percent: 45
  cpu_overcommit: 16
  incus: { url: "https://INCUS_ADDRESS", fingerprint: "INCUS_FINGERPRINT", storage_pool: dujiang }
---
kind: Pool
metadata: { name: dmz-chengdu }
spec:
  zone: dmz
  data_center: chengdu-2
  address_range: 10.201.2.0/24
  share_percent: 10
  cpu_overcommit: 16
  incus: { url: "https://INCUS_ADDRESS", fingerprint: "INCUS_FINGERPRINT", storage_pool: dujiang }
---
kind: Pool
metadata: { name: internal-guiyang }
spec:
  zone: internal
  data_center: guiyang-1
  address_range: 10.201.3.0/24
  share_percent: 25
  cpu_overcommit: 16
  incus: { url: "https://INCUS_ADDRESS", fingerprint: "INCUS_FINGERPRINT", storage_pool: dujiang }
---
kind: Pool
metadata: { name: dev-guiyang }
spec:
  zone: dev-test
  data_center: guiyang-1
  address_range: 10.201.4.0/24
  share_percent: 20
  cpu_overcommit: 16
  incus: { url: "https://INCUS_ADDRESS", fingerprint: "INCUS_FINGERPRINT", storage_pool: dujiang }
