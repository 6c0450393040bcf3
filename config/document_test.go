package config

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/flags"
)

func TestDocumentConfig_IsUpToDate(t *testing.T) {
	var out strings.Builder
	require.NoError(t, Document(&out))
	golden(t, "../docs/reference/configuration.md", out.String())
}

func TestDocumentKairos_IsUpToDate(t *testing.T) {
	var out strings.Builder
	require.NoError(t, DocumentKairos(&out))
	golden(t, "../docs/reference/kairos.md", out.String())

	_, example, found := strings.Cut(out.String(), "```yaml\n")
	require.True(t, found)
	example, _, _ = strings.Cut(example, "```")
	_, warnings, err := Parse("example", []byte(example), nil)
	require.NoError(t, err)
	require.Empty(t, warnings)
}

func TestDocumentConfig_ListsEveryKey(t *testing.T) {
	var out strings.Builder
	require.NoError(t, Document(&out))
	for _, f := range musterFields {
		require.Contains(t, out.String(), "\n### `"+f.Key+"`\n")
	}
	for name := range flags.Reserved {
		require.Contains(t, out.String(), "`"+flags.WithDashes(name)+"`")
	}
}

func TestGeneratedDocs_WrapAt120Columns(t *testing.T) {
	var out strings.Builder
	require.NoError(t, Document(&out))
	require.NoError(t, DocumentKairos(&out))
	for line := range strings.SplitSeq(out.String(), "\n") {
		require.LessOrEqual(t, utf8.RuneCountInString(line), columns, line)
	}
}
