# Packs what packaging/build has laid out: that defines `packed_version`, and `packaging` as its own directory.
Name: hastmon
Version: %{packed_version}
Release: 1
Summary: Runs a service on one node of a small cluster, never on two
License: BSD-2-Clause
# The programs need no library.
AutoReqProv: no

# The files go in as they are, packed in a way that any rpm can read.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

%description
hastmon runs a service on one node of a small cluster and starts it on another
node when that one fails, and never on two: whoever runs it holds a lease from
a majority of the nodes.

%install
cp -a '%{_topdir}/../files/.' '%{buildroot}'

%post -f %{packaging}/scripts/postinst

%preun -f %{packaging}/scripts/prerm

%postun -f %{packaging}/scripts/postrm

%files -f %{_topdir}/list
%defattr(-, root, root)
