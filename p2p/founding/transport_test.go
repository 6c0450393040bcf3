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

// The attacker withholds the last byte of each message.
func TestFoundingTransport_LimitsIncompleteMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, 3)
		defer fx.close()
		fx.start(0, nil)
		attacker := pipeHost{fx.net, fx.ids[2].ID()}
		unfinished := append(binary.AppendUvarint(nil, maxMessageSize), make([]byte, maxMessageSize-1)...)
		held := 0
		for range 100 {
			s, err := attacker.Open(t.Context(), fx.ids[0].ID(), genesisProtocol)
			require.NoError(t, err)
			defer func() { _ = s.Reset() }()
			if _, err := s.Write(unfinished); err == nil {
				held++
			}
		}
		require.Equal(t, 2, held, "see p2p.MessageLimiter")
		fx.start(1, nil)
		fx.start(2, nil)
		fx.requireOneSite(2 * time.Second)
	})
}

func TestFoundingTransport_LimitsUndeliveredMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		unread := make(chan envelope)
		r := newTransport(ctx, nil, slog.New(slog.DiscardHandler), unread)
		raw := fmt.Appendf(nil, `{"kind": "roll-call", "site": "a", "later": "%s"}`, strings.Repeat("a", maxMessageSize/2))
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
