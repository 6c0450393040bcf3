package skew

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIntermediate_NamesVersionThatMustRunFirst(t *testing.T) {
	const minor, etcd = "skips a minor version", "etcd 3.5.26"
	for _, c := range []struct{ from, to, says string }{
		{"v1.32.5+k3s1", "v1.34.1+k3s1", "K3s v1.33 first"},
		{"v1.30.5+k3s1", "v1.36.3+k3s1", minor},
		{"v1.33.5+k3s1", "v1.34.1+k3s1", etcd},
		{"v1.33.7+k3s1", "v1.34.1+k3s1", etcd},
		{"v1.33.7+k3s1", "v1.33.13+k3s1", etcd},
		{"v1.32.5+k3s1", "v1.33.13+k3s1", etcd},
		{"v1.33.7+k3s3", "v1.34.1+k3s1", ""},
		{"v1.33.10+k3s1", "v1.34.1+k3s1", ""},
		{"v1.33.13+k3s1", "v1.34.1+k3s1", ""},
		{"v1.32.5+k3s1", "v1.33.10+k3s1", ""},
		{"v1.34.1+k3s1", "v1.35.0-rc1+k3s1", ""},
		{"v1.34.1+k3s1", "v1.33.1+k3s1", ""},
		{"v1.36.3+k3s1", "v1.36.3+k3s1", ""},
		{"v1.36.0+k3s1", "v1.37.0+k3s1", "etcd 3.6.11"},
		{"v1.36.1+k3s1", "v1.37.1+k3s1", "K3s v1.36.2+k3s1 first"},
		{"v1.36.2+k3s1", "v1.37.0+k3s1", ""},
		{"v1.36.0+k3s1", "v1.36.4+k3s1", ""},
		{"v1.37.0+k3s1", "v1.38.0+k3s1", ""},
		{"", "v1.36.3+k3s1", ""},
		{"v1.30.1+k3s1", "dev", ""},
	} {
		via, skipped := Intermediate(Parse(c.from), Parse(c.to))
		require.Equal(t, c.says != "", Skips(Parse(c.from), Parse(c.to)), "%s to %s", c.from, c.to)
		require.Contains(t, "skips "+skipped+": K3s "+via+" first", c.says)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("v1.36.2+k3s1")
	f.Add("v1.99999999999999999999.0-rc1")
	f.Fuzz(func(t *testing.T, text string) {
		v := Parse(text)
		require.Equal(t, v, Parse(v.String()))
		require.LessOrEqual(t, len(v.String()), len("v1.999.999+k3s999"), "a worker's version is stored in its lease")
	})
}
