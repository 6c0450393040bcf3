package template

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAMachineWithAnIDHasANameByTemplate(t *testing.T) {
	_, err := Machine{}.NameOf("box-{{ .MachineID }}")
	require.ErrorIs(t, err, ErrUndecided)
	name, err := Machine{ID: "fedc"}.NameOf("box-{{ .MachineID }}")
	require.NoError(t, err)
	require.Equal(t, "box-fedc", name)
}

func TestATemplateOfAnotherProgramsIsToldApartFromYips(t *testing.T) {
	for text, strange := range map[string]string{
		"{{ .Values.product.uuid }}":           "",
		"{{ .Values.product.serial | upper }}": "",
		"{{ .Names }}":                         "asks for Names, which is not known (known: Values)",
		"{{ define \"title\" }}a{{ end }}":     "defines templates",
		"{{ no template":                       "",
	} {
		if strange == "" {
			require.NoError(t, TryText(text), text)
		} else {
			require.EqualError(t, TryText(text), strange, text)
		}
	}
}
