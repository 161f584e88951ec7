/* Makes a static binary resolve names with /etc/hosts and DNS only, which glibc 2.34 and later have built in.
 *
 * Otherwise glibc loads the modules that /etc/nsswitch.conf names, such as myhostname. They are built for the host's
 * shared glibc and can crash a static program. */
#include <features.h>
#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "a static dfnode must be built with glibc 2.34 or later"
#endif

__attribute__((constructor)) static void use_built_in_lookups(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
