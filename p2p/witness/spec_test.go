package witness

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var sample = Spec{Address: "192.0.2.7:4849", key: [fingerprintLen]byte{1, 2, 3}}

func TestWitnessSpec_RoundTrips(t *testing.T) {
	for _, address := range []string{"192.0.2.7:4849", "[2001:db8::1]:4849", "witness.example:443"} {
		p := sample
		p.Address = address
		got, err := ParseSpec("  " + p.String() + "\n")
		require.NoError(t, err)
		require.Equal(t, p, got)
	}
}

func TestWitnessSpec_ExplainsMalformedLines(t *testing.T) {
	line := sample.String()
	key, _, _ := strings.Cut(line, "@")
	for text, want := range map[string]string{
		"":                                 "`muster relay add` prints",
		"192.0.2.7:4849":                   "`muster relay add` prints",
		"muster1-abcdef":                   "`muster relay add` prints",
		key:                                "missing @HOST:PORT",
		strings.Replace(line, "a", "", 1):  "copy the address again",
		strings.Replace(line, "a", "1", 1): "copy the address again",
		key + "x@192.0.2.7:4849":           "copy the address again",
		key + "@192.0.2.7":                 "must be HOST:PORT",
		key + "@192.0.2.7:0":               "from 1 to 65535",
		key + "@192.0.2.7:https":           "from 1 to 65535",
		key + "@:4849":                     "no valid host",
		key + "@a/b:4849":                  "no valid host",
		key + "@0.0.0.0:4849":              "use the address of the relay's machine",
		key + "@[::]:4849":                 "use the address of the relay's machine",
		key + "@224.0.0.1:4849":            "use the address of the relay's machine",
	} {
		_, err := ParseSpec(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestRelaySpec_IsNotAWitnessSpec(t *testing.T) {
	parsed, err := ParseRelaySpec(sample.Relay().String())
	require.NoError(t, err)
	require.Equal(t, sample.Relay(), parsed)
	_, err = ParseSpec(parsed.String())
	require.ErrorContains(t, err, "witness1-")
	_, err = ParseRelaySpec(sample.String())
	require.ErrorContains(t, err, "relay1-")
}

func FuzzParseSpec(f *testing.F) {
	f.Add(sample.String())
	f.Add("witness1-@:")
	f.Fuzz(func(t *testing.T, text string) {
		p, err := ParseSpec(text)
		if err != nil {
			return
		}
		again, err := ParseSpec(p.String())
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}
