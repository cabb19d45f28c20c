# Packages the trees that scripts/package has prepared. That script defines `trees` and `release_version`.
%define __os_install_post %{nil}
%define _build_id_links none
# Kylin V10's rpm 4.15 may be built without zstd.
%define _binary_payload w6.gzdio

Name: dujiang
Version: %{release_version}
Release: 1
Summary: Private cloud platform for active-active applications on PostgreSQL
License: Apache-2.0
AutoReq: no
Requires: glibc >= %{glibc}, bubblewrap, e2fsprogs, git, iproute, nftables, util-linux, zstd
# The engines' packages have other names in each distribution, or are missing. `dujiang doctor` checks for their programs.
Recommends: chrony, etcd, pgbackrest, postgresql-server >= 15, prometheus, redis, restic
Suggests: clevis, xfsprogs, dujiang-sm-tls

%description
Contains the dujiang command, the host agent's systemd unit, and the core bank.
Run `dujiang init` on a platform's first host and `dujiang join` on the others.

%install
cp -a %{trees}/dujiang/usr %{buildroot}
install -Dm644 -t %{buildroot}/usr/lib/systemd/system %{trees}/dujiang/lib/systemd/system/*
[ ! -d %{trees}/dujiang-sm-tls ] || cp -a %{trees}/dujiang-sm-tls/usr %{buildroot}

%post -f %{trees}/post
%preun -f %{trees}/preun

%files
/usr/bin/dujiang
/usr/bin/dujiang-bank
/usr/bin/dujiang-bank-tools
/usr/lib/dujiang
/usr/lib/systemd/system/dujiang*.service
/usr/share/doc/dujiang

%if %{has_sm_tls}
%package sm-tls
Summary: SM2, SM3 and SM4 for the gateways and the console of Dujiang
AutoReq: no

%description sm-tls
Accepts TLS 1.3 by RFC 8998, and TLCP. Contains Tongsuo.

%files sm-tls
/usr/bin/dujiang-sm-tls
/usr/share/doc/dujiang-sm-tls
%endif
