package redact

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestValues_HidesTheSitesValues(t *testing.T) {
	const values = "db: {password: \"S3cret\\\\x\", pin: 4711, tls: true}\nkeys:\n  - |\n    first-line\n    second-line\nid: 7\n"
	for message, want := range map[string]string{
		`password: Invalid value: "S3cret\\x".`:       `password: Invalid value: "[redacted]"`,
		"bad S3cret\\x and 4711":                      "bad [redacted] and [redacted]",
		"data: UzNjcmV0XHg=":                          "data: [redacted]",
		"line 7:\n  second-line\x1b is true":          "line 7: [redacted]",
		`cannot parse "first-line\nsecond-line\n"`:    `cannot parse "[redacted]"`,
		"values.db.password: must be at least 8 long": "values.db.password: must be at least 8 long",
	} {
		require.Contains(t, Values(message, values), want)
		require.NotContains(t, Values(message, values), "\x1b")
	}
}

func TestValues_HidesEncodedValues(t *testing.T) {
	require.Equal(t, `{"value":"[redacted]"} db://u:[redacted]@db [redacted]`,
		Values(`{"value":"a\u0026b/c"} db://u:a%26b%2Fc@db 1.2345678e+07`, "{password: a&b/c, pin: 12345678}"))
}
