package roles

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// For any proposed text, every reader sees exactly what was validated, even after later no-op writes by other nodes.
func TestNormalize_StoresExactlyWhatWasValidated(t *testing.T) {
	c := newFixture(t)
	whole := map[string]string{ // kinds for which random texts rarely decode
		KeyPolicy: string(c.json(DefaultPolicy())),
		KeyRollout: string(c.json(rollout.State{
			Target: rollout.Image{Digest: "sha256:7"}, Staged: true, Fence: 1,
			History:    []rollout.HistoryEntry{{Origin: "a"}, {Image: rollout.Image{Version: "v7"}}},
			Leases:     map[string]rollout.Lease{"node-w1": {Fence: 1}},
			Holds:      map[string]rollout.HoldInfo{"": {Reason: condition.PausedByUser.New("reason", "a").List()}},
			Quarantine: []rollout.QuarantineEntry{{Digest: "b"}},
		})),
	}
	rapid.Check(t, func(t *rapid.T) {
		k := rapid.SampledFrom(recordKinds).Draw(t, "kind")
		key := k.key
		if strings.HasSuffix(key, "/") {
			key += string(c.w1)
		}
		texts := []*rapid.Generator[string]{
			jsonGenerator(typeOf(k)), rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) string { return string(b) }),
		}
		if record := whole[k.key]; record != "" {
			texts = append(texts, withExtraFields(record))
		}
		text := []byte(rapid.OneOf(texts...).Draw(t, "text"))
		author := rapid.SampledFrom([]NodeID{c.coordinator, c.master, c.w1, c.w2}).Draw(t, "author")
		p := Proposal{Author: author, Coordinator: c.coordinator, Before: c.fakeView, Verifier: fakeVerifier{}}
		kept, err := p.normalize(key, text)
		if err != nil {
			return
		}
		// normalized and reading omit unknown fields.
		normalized, err := k.normalize(text, nil)
		require.NoError(t, err)
		requireUniqueKeys(t, parseJSON(kept))
		for range 3 {
			reading, err := k.normalize(kept, nil)
			require.NoError(t, err)
			require.Equal(t, string(normalized), string(reading))
			require.LessOrEqual(t, len(kept), len(reading)+maxUnknownFieldsSize+20)
			p.Before = c.with(Mutation{Key: key, Value: kept})
			p.Author = rapid.SampledFrom([]NodeID{c.coordinator, c.master, c.w1, c.w2}).Draw(t, "next author")
			seen, err := p.normalize(key, kept)
			require.NoError(t, err)
			require.Equal(t, string(kept), string(seen), "who changes nothing changes nothing")
		}
	})
}

// requireUniqueKeys fails if an object has two fields that differ only in case.
func requireUniqueKeys(t *rapid.T, value any) {
	switch value := value.(type) {
	case map[string]any:
		seen := map[string]bool{}
		for name, field := range value {
			folded := strings.ToLower(strings.ReplaceAll(name, "\u017f", "s"))
			if !strings.HasPrefix(folded, "newer") {
				require.False(t, seen[folded], "%s is there in two spellings", name)
			}
			seen[folded] = true
			requireUniqueKeys(t, field)
		}
	case []any:
		for _, item := range value {
			requireUniqueKeys(t, item)
		}
	}
}

// typeOf returns the type of a kind's records.
func typeOf(k recordKind) reflect.Type {
	change := reflect.TypeOf(k.recordHandler).Field(0).Type.In(0)
	record, _ := change.FieldByName("new")
	return record.Type
}

// withExtraFields adds fields to the objects in text, including duplicates and case variants.
func withExtraFields(text string) *rapid.Generator[string] {
	return rapid.Custom(func(r *rapid.T) string {
		names := regexp.MustCompile(`"(\w+)":`).FindAllString(text+`"newer":`, -1)
		return regexp.MustCompile(`\{"`).ReplaceAllStringFunc(text, func(begin string) string {
			name := rapid.SampledFrom(names).Draw(r, "name")
			switch rapid.IntRange(0, 4).Draw(r, "how") {
			case 0:
				return begin
			case 1:
				name = strings.ToUpper(name)
			case 2:
				name = strings.ReplaceAll(name, "s", "\u017f")
			}
			return "{" + name + leaves.Draw(r, "value") + "," + begin[1:]
		})
	})
}

// leaves are values of many types, as JSON.
var leaves = rapid.SampledFrom([]string{
	"null", "1", "0", "true", `""`, `"x"`, `"5m"`, `"0s"`, `"10.1.0.1"`, `"10.1.0.0/16"`, `"node-w1"`, `"AAAA"`,
	`"2026-01-01T00:00:00+00:00"`, `"22:00-04:00"`, `"10%"`, `{"a":1}`, `[]`, `{}`, "18446744073709551615", "1e3",
	`[{"digest":"evil","source":"evil"}]`, `{"node-m":{"fence":1}}`,
})

// jsonGenerator generates JSON that resembles type t, with case variants, duplicates and unknown fields.
func jsonGenerator(t reflect.Type) *rapid.Generator[string] {
	return rapid.Custom(func(r *rapid.T) string { return drawJSON(r, t, 4) })
}

func drawJSON(r *rapid.T, t reflect.Type, depth int) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if depth == 0 {
		return leaves.Draw(r, "leaf")
	}
	count := func() int { return rapid.IntRange(0, 3).Draw(r, "count") }
	var parts []string
	switch t.Kind() {
	case reflect.Struct:
		for _, field := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if name == "" || name == "-" || rapid.IntRange(0, 2).Draw(r, "there") == 0 {
				continue
			}
			if rapid.IntRange(0, 3).Draw(r, "respelled") == 0 {
				name = strings.ReplaceAll(strings.ToUpper(name[:1])+name[1:], "s", "\u017f")
			}
			parts = append(parts, fmt.Sprintf("%q:%s", name, drawJSON(r, field.Type, depth-1)))
		}
		if len(parts) == 0 && rapid.Bool().Draw(r, "text") {
			return leaves.Draw(r, "leaf")
		}
		for i := range count() {
			parts = append(parts, fmt.Sprintf(`"newer%d":%s`, i%2, leaves.Draw(r, "leaf")))
		}
		return "{" + strings.Join(rapid.Permutation(parts).Draw(r, "order"), ",") + "}"
	case reflect.Map:
		for range count() {
			parts = append(parts, fmt.Sprintf("%q:%s", rapid.SampledFrom([]string{"node-w1", "b"}).Draw(r, "key"),
				drawJSON(r, t.Elem(), depth-1)))
		}
		return "{" + strings.Join(parts, ",") + "}"
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return leaves.Draw(r, "leaf")
		}
		for range count() {
			parts = append(parts, drawJSON(r, t.Elem(), depth-1))
		}
		return "[" + strings.Join(parts, ",") + "]"
	}
	return leaves.Draw(r, "leaf")
}

// A worker may write the rollout record to update its own lease. It could once hide a lease for a master under
// "Leases", and an image source under "pa\u017ft". Both took effect when another node rewrote the record.
func TestNormalize_DropsFieldsSmuggledByWorker(t *testing.T) {
	c := newFixture(t)
	v7 := rollout.Image{Digest: "sha256:7", Version: "v7", Source: "oci:r/box:v7"}
	now := rollout.Apply(rollout.State{}, rollout.Start{Target: v7, Revision: "1"}, rollout.MarkStaged{})
	c.put(KeyRollout, now)
	hostile := `{"digest":"sha256:evil","version":"v8","source":"oci:attacker/evil"}`
	smuggled := `{"pa\u017ft":[` + hostile + `],"Leases":{"node-m":{"fence":1,"image":` + hostile + `}},"leases":null,` +
		`"heavy":"` + strings.Repeat("x", 60_000) + `",` + string(c.json(now))[1:]

	openly := now
	openly.Leases = map[string]rollout.Lease{"node-m": {Fence: 1}}
	c.requireRefused("only the coordinator may grant or release a restart lease", c.w1, KeyRollout, openly)
	kept, err := c.validate(c.w1, txn{}.Set(KeyRollout, []byte(smuggled)))
	require.NoError(t, err, "nothing is left of it")
	expected, err := EncodeRecord(now)
	require.NoError(t, err)
	require.Equal(t, string(expected), string(kept[0].Value))
}

func TestNormalize_KeepsUnknownFieldsOfAuthorizedWriter(t *testing.T) {
	c := newFixture(t)
	now := rollout.Apply(rollout.State{}, rollout.Start{Target: rollout.Image{Digest: "sha256:7", Version: "v7"}},
		rollout.Hold{ID: string(c.w1), HoldInfo: rollout.HoldInfo{Reason: condition.PausedByUser.New("reason", "a").List()}})
	unknown := strings.NewReplacer(`"digest":"sha256:7"`, `"digest":"sha256:7","platform":"arm64"`,
		`"reason":"a"`, `"reason":"a","by":"anna"`).Replace(string(c.json(now)))
	unknown = `{"waves":2,` + unknown[1:]
	write := func(author NodeID, text string) string {
		kept, err := c.validate(author, txn{}.Set(KeyRollout, []byte(text)))
		require.NoError(t, err)
		c.put(KeyRollout, string(kept[0].Value))
		return string(kept[0].Value)
	}
	kept := write(c.master, unknown)
	for _, field := range []string{`"waves":2`, `"platform":"arm64"`, `"by":"anna"`} {
		require.Contains(t, kept, field)
	}
	require.Equal(t, 2, strings.Count(kept, `"platform":"arm64"`), "in the target, and in the list of the past ones")

	// An older version that changes another field preserves the unknown ones. A worker cannot drop them.
	r, _, err := Read[rollout.State](c, KeyRollout)
	require.NoError(t, err)
	r.Value = rollout.Apply(r.Value, rollout.Hold{ID: string(c.w2), HoldInfo: rollout.HoldInfo{Reason: condition.PausedByUser.New("reason", "by hand").List()}})
	text, err := r.Encode()
	require.NoError(t, err)
	for _, field := range []string{`"waves":2`, `"platform":"arm64"`, `"by":"anna"`} {
		require.Contains(t, string(text), field)
	}
	require.Equal(t, string(text), write(c.w2, string(text)))
	require.Equal(t, string(text), write(c.w2, string(c.json(r.Value))))
	require.Equal(t, string(text), write(c.w2, strings.Replace(string(text), `"waves":2`, `"waves":3,"more":1`, 1)))
	require.NotContains(t, write(c.master, string(c.json(r.Value))), "waves", "a master may")

	c.requireRefused("the limit is 1024", c.master, KeyRollout, `{"x":"`+strings.Repeat("x", maxUnknownFieldsSize)+`",`+string(c.json(now))[1:])
}
