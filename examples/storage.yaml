# SeaweedFS on the three hosts of two-regions.yaml, for applications that declare a `bucket`. See docs/applications/files.md.
#
#   make up MANIFEST=examples/storage.yaml
#
# That command installs SeaweedFS, starts the platform and applies this file. The agents run the servers.

kind: ObjectStore
metadata: { name: default }
spec:
  hosts: [chengdu-1, chengdu-2, guiyang-1]
  # An existing service, instead of SeaweedFS:
  # s3: { endpoint: s3.example.com, region: cn-southwest-1, credentials_file: /etc/dujiang/s3.json }
