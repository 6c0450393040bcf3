package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNotifyConfig_IsValidatedAndRedacted(t *testing.T) {
	for key, want := range map[string]string{
		"webhook: ftp://S3cret":  "http or https URL",
		"heartbeat: S3cret":      "http or https URL",
		"secret: S3cret":         "must be whsec_",
		"secret: whsec_S3cret==": "24 to 64 base64-encoded bytes",
		"events: [phases]":       "must be one of these event kinds: configuration, ",
		"web_hook: x":            "did you mean webhook?",
		"secret: whsec_S3cretS3cretS3cretS3cretS3cretS3cret": "",
		"events: rollout": "",
	} {
		c, _, err := Parse("c", []byte("#cloud-config\nnotify: {"+key+"}\n"), nil)
		if want == "" {
			require.NoError(t, err, key)
			require.NotContains(t, string(c.Redacted()), "S3cret")
			continue
		}
		require.ErrorContains(t, err, want, key)
		require.NotContains(t, err.Error(), "S3cret")
	}
	c, _, err := Parse("c", []byte("#cloud-config\nhostname: box\n"), nil)
	require.NoError(t, err)
	require.Contains(t, c.Notify.Events, "site")
	require.Subset(t, EventKinds, c.Notify.Events)
}
