package template

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRenderHostname_RequiresMachineID(t *testing.T) {
	_, err := Machine{}.RenderHostname("box-{{ .MachineID }}")
	require.ErrorIs(t, err, ErrUnresolved)
	name, err := Machine{ID: "fedc"}.RenderHostname("box-{{ .MachineID }}")
	require.NoError(t, err)
	require.Equal(t, "box-fedc", name)
}

func TestCheckText_DetectsForeignTemplates(t *testing.T) {
	for text, unknown := range map[string]string{
		"{{ .Values.product.uuid }}":           "",
		"{{ .Values.product.serial | upper }}": "",
		"{{ .Names }}":                         "refers to Names, which is undefined (available: Values)",
		"{{ define \"title\" }}a{{ end }}":     "defines templates",
		"{{ no template":                       "",
	} {
		if unknown == "" {
			require.NoError(t, CheckText(text), text)
		} else {
			require.EqualError(t, CheckText(text), unknown, text)
		}
	}
}
