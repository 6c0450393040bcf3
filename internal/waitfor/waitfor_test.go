package waitfor

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const object = `{"spec": {"token": "hunter2", "size": 10000000, "paused": false, "none": null},
	"status": {"robustness": "degraded", "replicas": [{"mode": "RW"}, {"mode": "WO"}], "conditions": [
		{"type": "Ready", "status": "True"}, {"type": "Failed", "status": "False", "message": "hunter2"}]}}`

var passes = map[string]bool{
	"condition=Ready":               true,
	"condition=ready":               false,
	"condition=Failed":              false,
	"condition=Failed=False":        true,
	"condition=Ready=False|Unknown": false,
	"condition=Missing=False":       false,

	"jsonpath={.status.robustness}=healthy|unknown":                 false,
	"jsonpath={.status.robustness}=healthy|degraded":                true,
	"jsonpath={.status.robustness}=Degraded":                        false,
	"jsonpath={.status.missing}=x":                                  false,
	"jsonpath={.spec.size}=10000000":                                true,
	"jsonpath={.spec.paused}=false":                                 true,
	"jsonpath={.spec.none}=null":                                    false,
	"jsonpath={.status.replicas[*].mode}=RW":                        false,
	"jsonpath={.status.replicas[*].mode}=RW|WO":                     true,
	"jsonpath={.status.replicas[7].mode}=RW":                        false,
	`jsonpath={.status.conditions[?(@.type=="Ready")].status}=True`: true,
	"jsonpath={.status.replicas[1::9223372036854775807]}=x":         false,
	"jsonpath={.spec}=x":                                            false,
	"jsonpath={.spec[?(@.a==1)]}=x":                                 false, // the library's error quotes the map
}

func TestCondition_Check(t *testing.T) {
	for text, want := range passes {
		c, err := Parse(text)
		require.NoError(t, err, text)
		err = c.Check([]byte(object))
		require.Equal(t, want, err == nil, "%s: %v", text, err)
		if err != nil {
			require.NotContains(t, err.Error(), "hunter2")
		}
		require.Error(t, c.Check([]byte(`{"status": 1}`)), text)
	}
}

func TestCondition_SanitisesValue(t *testing.T) {
	c, err := Parse("jsonpath={.a}=b")
	require.NoError(t, err)
	err = c.Check([]byte(`{"a": "\u001b[2J\n` + strings.Repeat("x", 1000) + `"}`))
	require.Less(t, len(err.Error()), 100)
	require.NotContains(t, err.Error(), "\x1b")
}

func TestParse_RejectsMalformedConditions(t *testing.T) {
	for _, text := range []string{
		"", "delete", "Ready", "condition=", "condition=Ready=yes", "jsonpath={.a}", "jsonpath={.a}=", "jsonpath={.a}=b|",
		"jsonpath={.a}!=b", "jsonpath={.a}==b", "jsonpath='{.a}'=b", "jsonpath={.a[}=b", "jsonpath={range .a}{.b}{end}=c",
	} {
		_, err := Parse(text)
		require.Error(t, err, text)
	}
}

func FuzzCondition(f *testing.F) {
	for text := range passes {
		f.Add(text, []byte(object))
	}
	f.Fuzz(func(t *testing.T, text string, object []byte) {
		c, err := Parse(text)
		if err != nil || len(text) > 253 {
			return
		}
		if err := c.Check(object); err != nil {
			require.Less(t, len(err.Error()), 3*len(text)+500)
		}
	})
}
