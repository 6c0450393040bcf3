package condition

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReader_AdaptsCommandsForRemoteUser(t *testing.T) {
	for remedy, want := range map[string]string{
		"`muster node remove b` on a master.":   "`muster --site s node remove b`.",
		"`muster node reboot` on it.":           "`muster --site s --node b node reboot` on it.",
		"`muster node reboot` on it-2.":         "`muster --site s --node it-2 node reboot` on it-2.",
		"`muster why` and `muster logs` on c.":  "`muster --site s --node c why` and `muster --site s --node c logs` on c.",
		"`muster why` on c;reboot.":             "`muster --site s --node NODE why` on c;reboot.",
		"`muster site ledger` on both nodes.":   "`muster --site s --node NODE site ledger` on both nodes.",
		"`systemctl restart k3s`.":              "`muster --site s --node b ssh -t sudo systemctl restart k3s`.",
		"`systemctl stop muster` on the rest.":  "`muster --site s --node NODE ssh -t sudo systemctl stop muster` on the rest.",
		"`muster site recover`.":                "`muster --site s --node NODE site recover`.",
		"`muster snapshot restore x`.":          "`muster --site s --node b snapshot restore x`.",
		"`muster fleet apply`, `seq`, `kubectl": "`muster fleet apply`, `seq`, `kubectl",
	} {
		assert.Equal(t, want, Reader{Site: "s"}.Remedy(remedy, "b"))
		assert.Equal(t, remedy, Reader{Node: "b"}.Remedy(remedy, "b"))
	}
}
