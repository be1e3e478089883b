# rpm.sh builds this from the files and the scripts of the Debian package.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: holdfast
Version: %{deb_version}
Release: 1
Summary: Erasure-coded object store with S3 and a POSIX mount
License: Apache-2.0
Packager: %{deb_maintainer}
Group: System Environment/Daemons
Recommends: fio, fuse3

%description
Holdfast spreads data over the disks of one or more machines and serves the
same namespace through S3 and FUSE.

%prep

%build

%install
cp -al %{_sourcedir}/usr %{buildroot}

# rpm passes the number of versions that will be installed. The scripts expect the arguments of dpkg.
%post
if [ "$1" -gt 1 ]; then set -- configure earlier; else set -- configure; fi
%include %{_sourcedir}/DEBIAN/postinst

%preun
if [ "$1" -gt 0 ]; then set -- upgrade; else set -- remove; fi
%include %{_sourcedir}/DEBIAN/prerm

%postun
%include %{_sourcedir}/DEBIAN/postrm

%files -f %{_sourcedir}/files
%doc /usr/share/doc/holdfast
