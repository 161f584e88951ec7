# Packs the files that package.sh has staged. They are already stripped and compressed.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
# The package installs into an empty root: only the service needs a shell, and the scriptlets are in rpm's own Lua.
%global __requires_exclude_from ^/usr/libexec/
# rpm assumes that a position-independent binary needs the dynamic loader, even a static one.
%global __requires_exclude ^rtld

Name: dfnode
Version: %{getenv:version}
Release: %{getenv:revision}
Summary: %{getenv:summary}
License: Apache-2.0
Group: System/Daemons
Packager: %{getenv:maintainer}
Recommends: ca-certificates
Recommends: findutils
OrderWithRequires: systemd

%description
%{getenv:description}

%package dfget
Summary: %{getenv:dfget_summary}
Group: System/Daemons
BuildArch: noarch
Requires: dfnode >= %{version}-%{release}

%description dfget
%{getenv:dfget_description}

%install
cp -a "%{_topdir}/root/." "%{buildroot}"

%post -p <lua>
-- arg[2] is the number of installed versions after this step.
local is_first = tonumber(arg[2]) == 1
if posix.access("/usr/bin/systemctl", "x") then
    os.execute("systemd-sysusers dfnode.conf")
    os.execute("/usr/libexec/dfnode/prepare --release-outputs")
    if is_first then os.execute("systemctl --quiet enable dfnode.service") end
    if posix.access("/run/systemd/system") then
        os.execute("/usr/libexec/dfnode/raise-limits")
        os.execute("systemctl daemon-reload")
        os.execute("systemctl " .. (is_first and "start" or "try-restart") .. " dfnode.service")
    end
end

%preun -p <lua>
if tonumber(arg[2]) == 0 and posix.access("/bin/sh", "x") then
    os.execute("/usr/libexec/dfnode/release-engines")
    if posix.access("/usr/bin/systemctl", "x") then os.execute("systemctl --quiet disable dfnode.service") end
    if posix.access("/run/systemd/system") then os.execute("systemctl stop dfnode.service") end
end

%postun -p <lua>
if posix.access("/run/systemd/system") then os.execute("systemctl daemon-reload") end

%files
%dir /etc/dfnode
%config(noreplace) /etc/dfnode/dfnode.toml
/usr/bin/dfnode
/usr/lib/sysctl.d/30-dfnode.conf
/usr/lib/systemd/system/dfnode.service
/usr/lib/sysusers.d/dfnode.conf
/usr/libexec/dfnode
/usr/share/bash-completion/completions/dfnode
/usr/share/fish/vendor_completions.d/dfnode.fish
/usr/share/zsh/site-functions/_dfnode
%doc /usr/share/doc/dfnode
%doc /usr/share/man/man1/dfnode*
%license /usr/share/licenses/dfnode

%files dfget
/usr/bin/dfget
%doc /usr/share/man/man1/dfget.1.gz

%changelog
* %{getenv:day} %{getenv:maintainer} - %{version}-%{release}
- Built from commit %{getenv:commit}.
