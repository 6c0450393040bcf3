package founding

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/wire"
)

// Each of these messages lacks its last byte, which never comes.
func TestFewUnfinishedMessagesAreHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newFoundingLab(t, 3)
		defer lab.close()
		lab.start(0, nil)
		liar := pipeHost{lab.net, lab.ids[2].ID()}
		unfinished := append(binary.AppendUvarint(nil, maxMessage), make([]byte, maxMessage-1)...)
		held := 0
		for range 100 {
			s, err := liar.Open(t.Context(), lab.ids[0].ID(), genesisProtocol)
			require.NoError(t, err)
			defer func() { _ = s.Reset() }()
			if _, err := s.Write(unfinished); err == nil {
				held++
			}
		}
		require.Equal(t, 2, held, "see p2p.MessageLimiter")
		lab.start(1, nil)
		lab.start(2, nil)
		lab.requireOne(2 * time.Second)
	})
}

func TestFewMessagesWaitForABusyFounding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		nobody := make(chan letter)
		r := newMailroom(ctx, nil, slog.New(slog.DiscardHandler), nobody)
		raw := fmt.Appendf(nil, `{"kind": "call", "site": "a", "later": "%s"}`, strings.Repeat("a", maxMessage/2))
		waiting := 0
		for range 100 {
			near, far := net.Pipe()
			go r.receive(foundingStream{pipeStream{Conn: far, remote: "liar"}})
			if wire.WriteBlock(near, raw) == nil {
				waiting++
			}
		}
		require.Equal(t, 2, waiting, "see p2p.MessageLimiter")
	})
}
