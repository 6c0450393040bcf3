package template

import (
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTemplate_RefusesUnlistedFunctions(t *testing.T) {
	for _, name := range []string{"env", "expandenv", "getHostByName", "genPrivateKey", "repeat", "until", "seq"} {
		require.NotContains(t, Functions, name)
	}
	for name := range library() {
		if slices.Contains(Functions, name) {
			continue
		}
		text := `{{ if false }}{{ ` + name + ` "x" }}{{ end }}`
		_, err := Machine{ID: "fedc"}.RenderHostname(text)
		require.ErrorContains(t, err, "calls "+name)
		_, err = TryURL(text)
		require.ErrorContains(t, err, "calls "+name)
	}
}

func TestCheckText_RunsNoUnlistedFunction(t *testing.T) {
	t.Setenv("MUSTER_TEST", "secret")
	require.NoError(t, CheckText(`{{ if env "MUSTER_TEST" }}{{ .Leaked }}{{ end }}`))
	require.ErrorContains(t, CheckText(`{{ repeat 9000000000 "a" }}{{ .Names }}`), "refers to Names")
}

// allocated returns the bytes that f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestTemplate_IsBounded(t *testing.T) {
	const forever = `{{ range 9000000000000000000 }}`
	long := `{{ $a := "` + strings.Repeat("a", 15_000) + `" }}`
	doubling := func(expression string) string {
		return `{{ $a := "<'" }}` + strings.Repeat(`{{ $a = `+expression+` }}`, 200)
	}
	for name, c := range map[string]struct {
		text string
		want error
	}{
		"empty loop":         {forever + `{{ end }}`, errBudget},
		"loop with continue": {forever + `{{ continue }}{{ end }}`, errBudget},
		"loop in a branch": {
			`{{ with 0 }}{{ else }}{{ if 1 }}{{ range 0 }}{{ else }}` + forever + strings.Repeat(`{{ end }}`, 4),
			errBudget,
		},
		"nested loops":       {strings.Repeat(`{{ range 8 }}`, 30) + strings.Repeat(`{{ end }}`, 30), errBudget},
		"doubling in a loop": {`{{ $a := "x" }}{{ range 40 }}{{ $a = cat $a $a }}{{ end }}`, errBudget},
		"doubling by print":  {doubling(`print $a $a`), errBudget},
		"doubling by list":   {doubling(`list $a $a`), errBudget},
		"doubling by quote":  {doubling(`quote $a`), errBudget},
		"doubling by js":     {doubling(`js $a`), errBudget},
		"many arguments":     {long + `{{ cat ` + strings.Repeat("$a ", 5_000) + `}}`, errBudget},
		"output":             {long + strings.Repeat(`{{$a}}`, 2_500), errBudget},
		"replace":            {long + `{{ replace "" $a $a }}`, errBudget},
		"join":               {long + `{{ join $a (splitList "" (trunc 7000 $a)) }}`, errBudget},
		"printf index":       {long + `{{ printf "` + strings.Repeat("%[1]s", 3_000) + `" $a }}`, errBudget},
		"printf width":       {`{{ printf "` + strings.Repeat("%999999[1]d", 100) + `" 1 }}`, errBudget},
		"printf star":        {`{{ printf "` + strings.Repeat("%[1]*[1]d", 100) + `" 999999 }}`, errBudget},
		"recursion":          {`{{ template "" }}`, errIncludes},
		"definition":         {`{{ define "a" }}{{ template "a" }}{{ end }}`, unknownNameError("defines templates")},
		"length":             {strings.Repeat(`{{ if 1 }}`, MaxLength), errTooLong},
	} {
		t.Run(name, func(t *testing.T) {
			bytes := allocated(func() {
				_, err := TryHostname(c.text)
				require.ErrorIs(t, err, c.want)
				_, err = Machine{ID: "fedc"}.RenderURL(c.text)
				require.ErrorIs(t, err, c.want)
				_ = CheckText(c.text) // it only has to terminate
			})
			require.Less(t, bytes, uint64(64<<20))
		})
	}
}

func TestTemplate_RendersLoopsAndListedFunctions(t *testing.T) {
	m := Machine{ID: "fedc", Values: map[string]any{"network": []any{
		map[string]any{"name": "eth0", "macaddress": "aa:01"}, map[string]any{"name": "eth1", "macaddress": "aa:02"},
	}}}
	for text, want := range map[string]string{
		`{{ range .Values.network }}{{ if eq .name "eth1" }}` +
			`{{ .macaddress | replace "%3A" "-" }}{{ end }}{{ end }}`: "aa-02",
		`{{ printf "%s-%03d" (first .Values.network).name (add 1 2) }}`: "eth0-003",
		`{{ list "a" nil "b" | join "-" | upper }}{{ default "x" "" }}`: "A-Bx",
	} {
		filled, err := m.RenderURL(text)
		require.NoError(t, err, text)
		require.Equal(t, want, filled)
	}
}

func FuzzTemplate(f *testing.F) {
	f.Add(`{{ $a := .MachineID }}{{ range 3 }}{{ $a = printf "%s%5d" $a 1 | trunc 9 }}{{ end }}{{ $a }}`)
	f.Fuzz(func(t *testing.T, text string) {
		filled, _ := TryHostname(text)
		require.LessOrEqual(t, len(filled), baseBudget+budgetPerByte*len(text))
	})
}
