package boot

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUtab_ListsMountsBelowRoot(t *testing.T) {
	const mountinfo = `1 1 0:2 / / rw - rootfs rootfs rw
30 1 7:0 / /sysroot ro,relatime - ext4 /dev/loop0 ro
31 30 0:22 / /sysroot/etc rw shared:3 - overlay overlay rw,lowerdir=/sysroot/etc
32 30 254:6 / /sysroot/usr/local rw,noatime shared:4 master:1 - ext4 /dev/vda6 rw,errors=remount-ro
33 31 254:6 /.state/etc-my\040cni.bind /sysroot/etc/my\040cni rw,noatime - ext4 /dev/vda6 rw
34 1 0:23 / /sysroot2 rw - tmpfs tmpfs rw
cut short
`
	require.Equal(t, `SRC=overlay TARGET=/etc ROOT=/ OPTS=x-initrd.mount
SRC=/dev/vda6 TARGET=/usr/local ROOT=/ OPTS=x-initrd.mount
SRC=/dev/vda6 TARGET=/etc/my\040cni ROOT=/.state/etc-my\040cni.bind OPTS=x-initrd.mount
`, utab(mountinfo, "/sysroot"))
}
