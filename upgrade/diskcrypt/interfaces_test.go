package diskcrypt

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// sysfs describes many kinds of interfaces, as FILE=CONTENT or LINK>TARGET.
const sysfs = `
module/igb/initstate=live module/pcnet32/initstate=live module/bcmgenet/version=1
driver/igb/module>module/igb driver/pcnet32/module>module/pcnet32 driver/bcmgenet/module>module/bcmgenet driver/macb/bind=
card/device/driver>driver/igb
second/device/driver>driver/igb
rare/device/driver>driver/pcnet32
builtin/device/driver>driver/macb
builtin-with-parameters/device/driver>driver/bcmgenet
wifi/device/driver>driver/igb wifi/phy80211/name=phy0
vlan/lower_card>card
tunnel/tun_flags=0x1002
plain-bridge/bridge/vlan_filtering=0 plain-bridge/lower_card>card
tagged-bridge/bridge/vlan_filtering=1 tagged-bridge/lower_card>card
mixed-bridge/bridge/vlan_filtering=0 mixed-bridge/lower_card>card mixed-bridge/lower_vlan>vlan
empty-bridge/bridge/vlan_filtering=0
failover/bonding/mode=active-backup failover/lower_card>card failover/lower_second>second
lacp/bonding/mode=802.3ad lacp/lower_card>card lacp/lower_second>second
bridged-bond/bridge/vlan_filtering=0 bridged-bond/lower_failover>failover
`

func TestWorksWhileLocked_AcceptsOnlyWiredLinks(t *testing.T) {
	dir := t.TempDir()
	for entry := range strings.FieldsSeq(sysfs) {
		at := strings.IndexAny(entry, "=>")
		path := filepath.Join(dir, entry[:at])
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		if entry[at] == '>' {
			require.NoError(t, os.Symlink(filepath.Join(dir, entry[at+1:]), path))
		} else {
			require.NoError(t, os.WriteFile(path, []byte(entry[at+1:]+"\n"), 0o644))
		}
	}
	for want, names := range map[bool]string{
		true:  "card builtin builtin-with-parameters plain-bridge failover bridged-bond",
		false: "rare wifi vlan tunnel tagged-bridge mixed-bridge empty-bridge lacp missing",
	} {
		for name := range strings.FieldsSeq(names) {
			require.Equal(t, want, sysInterface(filepath.Join(dir, name)).worksWhileLocked(), name)
		}
	}
}
