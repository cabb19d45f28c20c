# The servers of the cloud's pools, for the offline bundle's `setup pools`. See docs/operate/install.md.
# Each document becomes one Incus cluster with its own OVN, and one Pool of the platform.

name: dev-chengdu
# The spec of the Pool, without `incus`.
spec:
  zone: dev-test
  data_center: chengdu-1
  address_range: 10.201.1.0/24
  # Required. Dujiang encrypts neither the machines' disks nor their traffic, so declare what protects each: `encrypted` if you
  # encrypt below Incus and OVN, or `physical` if you rely on the control of physical access.
  # protection: { disks: physical, underlay: physical }
# Each server's host name and address. The first three servers also run OVN's databases, so add further servers at the end.
servers:
  cloud-1: 10.1.0.21
  cloud-2: 10.1.0.22
  cloud-3: 10.1.0.23
# The network that connects the tenants' networks to the data center.
uplink:
  interface: eth1  # an interface without an address, on every server
  gateway: 10.201.0.1/16
  router_range: 10.201.0.100-10.201.0.199  # in the gateway's subnet, and outside the address_range
  name_servers: [10.201.0.1]
# The storage of each server. Incus formats an empty device, and refuses a device that has a file system.
storage:
  driver: btrfs
  source: /dev/sdb
