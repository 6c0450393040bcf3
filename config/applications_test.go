package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const tillValues = "#cloud-config\napplications:\n  values:\n    till: {store: 117, db: {password: S3cret, a.b: null}}\n"

func TestChartValues_IgnoreLayout(t *testing.T) {
	c := mustLoad(t, tillValues)
	require.Equal(t, "db:\n    a.b: null\n    password: S3cret\nstore: 117\n", c.Applications.Values["till"].Reveal())
	other := mustLoad(t, "#cloud-config\napplications.values:\n  empty:\n  till:\n    db: # the database\n"+
		"      a.b: null\n      password: S3cret\n    store: 117\n")
	require.Empty(t, Diff(c, other, true, false))
}

func TestChartValues_AreNeverShown(t *testing.T) {
	c := mustLoad(t, tillValues)
	encoded, err := c.MarshalJSON()
	require.NoError(t, err)
	shown := fmt.Sprintf("%s %s %+v %#v", c.Redacted(), encoded, c.Applications, c.Applications)
	require.Contains(t, shown, "till")
	require.NotContains(t, shown, "S3cret")
}

func TestChartValues_RejectOtherShapes(t *testing.T) {
	for _, values := range []string{"S3cret", "[S3cret]", "{till: S3cret}", "{till: [S3cret]}", "{Till: {a: S3cret}}"} {
		_, _, err := ParseSite("site.yaml", []byte("#cloud-config\napplications: {values: "+values+"}\n"))
		require.ErrorContains(t, err, "applications.values", values)
		require.NotContains(t, err.Error(), "S3cret")
	}
}

func TestChartValues_RestartNothingAndStayOnMasters(t *testing.T) {
	none, changed := "#cloud-config\np2p:\n", strings.Replace(tillValues, "117", "118", 1)
	require.Equal(t, []Change{{Key: "applications.values", Text: "till added"}},
		Diff(mustLoad(t, none), mustLoad(t, tillValues), true, false))
	require.Equal(t, []Change{{Key: "applications.values", Text: "till changed"}},
		Diff(mustLoad(t, tillValues), mustLoad(t, changed), true, false))

	part, removed := workerPartOf(t, tillValues)
	require.True(t, removed)
	require.NotContains(t, part, "till")
	require.True(t, IsWorkerPart([]byte(part)))
	require.False(t, LacksK3sSettings([]byte(part)))
	require.Empty(t, Diff(mustLoad(t, none), mustLoad(t, part), false, false))
	_, _, err := ParseSite("worker.yaml", []byte(part))
	require.ErrorContains(t, err, keyValuesOmitted, "applying it would delete the values")
}

func TestMarkValues_HidesEveryValueInADiff(t *testing.T) {
	for text, want := range map[string]string{
		"applications:\n  values:\n    till:\n      pin: 4711\n  values_omitted: false\nusers: []\n": "applications:\n  values:\n" +
			"    redacted\n      redacted\n  values_omitted: false\nusers: []\n",
		"applications: {values: {till: {pin: 4711}}}\nusers: []\n": "redacted\nusers: []\n",
		"users: []\n": "users: []\n",
		"[\n":         "[\n",
	} {
		var got string
		for line := range strings.Lines(MarkValues(text)) {
			got += MaskSecrets("+" + line)[1:]
		}
		require.Equal(t, want, got)
	}
}

func TestParse_RejectsCiphertext(t *testing.T) {
	text := []byte("#cloud-config\napplications.values.till:\n  key: ENC[AES256_GCM,data:eA==,type:str]\n")
	_, _, err := Parse("f", text, nil)
	require.ErrorContains(t, err, "f:3:8: this value is SOPS ciphertext")
	_, _, err = ParseSite("f", text)
	require.ErrorContains(t, err, "f:3:8: this value is SOPS ciphertext")
}
