package cmdutil

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFormatYAML_KeepsJSONNamesOrderAndTypes(t *testing.T) {
	type row struct {
		Name    string   `json:"node_name"`
		Index   uint64   `json:"index"`
		Ready   bool     `json:"ready"`
		Strings []string `json:"strings"`
		Omitted string   `json:"omitted,omitempty"`
		None    []int    `json:"none"`
	}
	var out strings.Builder
	require.NoError(t, FormatYAML.Encode(&out, []row{{
		Name: "kiosk-1", Index: 1<<63 + 1, Ready: true, Strings: []string{"no", "1.30", "", "a: <b>"},
	}}))
	require.Equal(t, `- node_name: kiosk-1
  index: 9223372036854775809
  ready: true
  strings:
    - "no"
    - "1.30"
    - ""
    - 'a: <b>'
  none: null
`, out.String())
}
