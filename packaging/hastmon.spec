# Packages the files that packaging/build has staged. That script defines `packed_version`, and `scripts` as the directory of the scripts.
Name: hastmon
Version: %{packed_version}
Release: 1
Summary: Runs a service on one node of a small cluster, never on two
License: BSD-2-Clause
# The programs are statically linked.
AutoReqProv: no
# docs/install.md says which features need these. The names of some packages differ between distributions.
Recommends: ca-certificates, /usr/bin/curl, /usr/sbin/ss
Suggests: /usr/bin/nsupdate, /usr/sbin/sendmail, /usr/bin/mariadb-backup, /usr/bin/ssh

# Package the files unchanged, with a compression that every rpm version can read.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

%description
hastmon runs a service on one node of a small cluster and starts it on another
node when that one fails. A lease from a majority of the nodes prevents two
nodes from running the service at once.

%install
cp -a '%{_topdir}/../files/.' '%{buildroot}'

%pre -f %{scripts}/preinst

%post -f %{scripts}/postinst

%preun -f %{scripts}/prerm

%postun -f %{scripts}/postrm

%files -f %{_topdir}/list
%defattr(-, root, root)
