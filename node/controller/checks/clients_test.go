package checks

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/node/controller/network/iface"
)

func TestClientMonitor_FailsWhileClientsGetNoAnswer(t *testing.T) {
	// A letter is a request on that connection, and "+" an answer.
	type step struct {
		second    int
		packets   string
		isFailing bool
	}
	for name, c := range map[string]struct {
		port  uint16
		steps []step
	}{
		"served":                 {80, []step{{0, "a+b+c", false}, {30, "+", false}}},
		"dropped":                {80, []step{{0, "aaab", true}, {5, "bb", true}, {10, "c+", false}}},
		"rejected":               {80, []step{{0, "a+", false}, {30, "bcd", true}}},
		"one burst":              {80, []step{{0, "aaa", true}, {10, "", false}, {3600, "b", false}}},
		"one attempt a minute":   {80, []step{{0, "aaa", true}, {60, "bbb", true}, {115, "", true}, {400, "", false}}},
		"answers by another NIC": {80, []step{{0, "abcd", false}, {30, "eef", true}, {35, "gh", false}}},
		"an unpublished port":    {23, []step{{0, "aaa", false}}},
		"ARP":                    {0, []step{{0, "aaa", true}}},
	} {
		t.Run(name, func(t *testing.T) {
			var m clientMonitor
			for _, s := range c.steps {
				var seen []iface.Handshake
				for _, packet := range s.packets {
					client := netip.AddrPortFrom(netip.MustParseAddr("192.168.1.20"), uint16(packet))
					seen = append(seen, iface.Handshake{Client: client, Port: c.port, IsAnswer: packet == '+'})
				}
				causes := m.assess(seen, []netprobe.Port{{Number: 80}}, time.Unix(int64(s.second), 0))
				require.Equal(t, s.isFailing, len(causes) > 0, "at second %d", s.second)
			}
		})
	}
}
