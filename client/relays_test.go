package client

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/witness"
)

func TestRelayDialer_GivesUpEarlyOnlyIfRefusedAndNoCallCanSucceed(t *testing.T) {
	for name, c := range map[string]struct {
		results []error // nil is a relay that is slow
		givesUp bool
	}{
		"one refuses, and the other is down": {[]error{relay.ErrRefused, http.ErrServerClosed}, true},
		"one refuses, and the other is slow": {[]error{relay.ErrRefused, nil}, false},
		"the node is absent":                 {[]error{relay.ErrAbsent}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			results := make(chan error, len(c.results))
			defer close(results)
			d := &relayDialer{client: relay.Client{Proxy: func(*http.Request) (*url.URL, error) {
				return nil, cmp.Or(<-results, http.ErrServerClosed)
			}}}
			ctx, end := d.begin(t.Context())
			defer end()
			for i, result := range c.results {
				spec := witness.Spec{Address: fmt.Sprintf("r%d:443", i)}.Relay()
				go func() { _, _ = d.Call(ctx, spec.String(), "") }()
				if result != nil {
					results <- result
				}
			}
			time.Sleep(refusalGrace - time.Millisecond)
			require.NoError(t, ctx.Err(), "a node on the LAN may still respond")
			time.Sleep(time.Second)
			require.Equal(t, c.givesUp, ctx.Err() != nil, name)
		})
	}
}
