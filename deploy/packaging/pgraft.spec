# The files are packaged as rpm.ts has staged them. Debian's rpm has no systemd macros, so the scriptlets are written out.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w6.zstdio

Name: pgraft
Version: @VERSION@
Release: 1
Summary: High availability for PostgreSQL with built-in Raft consensus
License: Apache-2.0
AutoReqProv: no
# PostgreSQL is not required, because an application's host runs only the router. Its package creates the user postgres.
Requires: coreutils, glibc >= 2.27, libgcc, libssl.so.3()(64bit), util-linux
Requires(pre): shadow-utils
Suggests: rclone

%description
pgraft runs alongside each PostgreSQL server in a cluster. It provides
automatic failover and routes client connections to the primary, without
an external coordination service.

The services start only when they are configured and enabled.

%install
cp -a %{content}/. %{buildroot}

%pre
getent passwd pgraft-router >/dev/null ||
  useradd --system --user-group --home-dir /var/lib/pgraft-router --shell /usr/sbin/nologin pgraft-router

%post
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%preun
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now pgraft.service pgraft-router.service || :
fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
  if [ "$1" -ge 1 ]; then
    systemctl try-restart pgraft.service pgraft-router.service || :
  fi
fi

%files
%defattr(-,root,root,-)
%dir /etc/pgraft
/usr/bin/*
/usr/lib/pgraft
/usr/lib/systemd/system/*
/usr/pgsql-*
/usr/share/bash-completion/completions/*
/usr/share/doc/pgraft
/usr/share/fish/vendor_completions.d/*
/usr/share/pgraft
/usr/share/zsh/site-functions/*
