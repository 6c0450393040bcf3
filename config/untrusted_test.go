package config

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/fetch"
)

func TestParse_BoundsTextOfAliases(t *testing.T) {
	anchor := "#cloud-config\nx: &a " + strings.Repeat("a", 1<<20) + "\n"
	for _, use := range []string{"*a, ", "{*a : b}, "} {
		_, _, err := Parse("c.yaml", []byte(anchor+"y: ["+strings.Repeat(use, 5)+"]\n"), nil)
		require.ErrorContains(t, err, "MiB of text after alias expansion")
	}
}

func TestParse_BoundsKeysOfAllUsers(t *testing.T) {
	text := "#cloud-config\nusers: [" + strings.Repeat("{name: a}, ", 50) + "]\n" +
		"ssh_authorized_keys: [" + strings.Repeat("a", 100_000) + "]\n"
	_, _, err := Parse("c.yaml", []byte(text), nil)
	require.ErrorContains(t, err, "copied to every user")
}

func TestParse_WarnsOfURLsWithoutTLS(t *testing.T) {
	for key, text := range map[string]string{
		"config_url":                      `config_url: "URL"`,
		"ssh_authorized_keys[0]":          `ssh_authorized_keys: ["URL"]`,
		"stages.boot[0].downloads[0].url": `stages: {boot: [{downloads: [{url: "URL", path: /run/a}]}]}`,
		"stages.boot[0].git.url":          `stages: {boot: [{git: {url: "URL", path: /run/a}}]}`,
	} {
		parse := func(url string) []Warning {
			_, warnings, err := Parse("c.yaml", []byte("#cloud-config\n"+strings.Replace(text, "URL", url, 1)), nil)
			require.NoError(t, err)
			return warnings
		}
		require.Empty(t, parse("https://a.example/b"), key)
		warnings := parse("HTTP://a.example/b")
		require.Len(t, warnings, 1, key)
		require.Equal(t, key, warnings[0].Key)
		require.Contains(t, warnings[0].Text, "TLS")
	}
}

func TestHTTPFetcher_RefusesRedirectToHTTP(t *testing.T) {
	plain := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer plain.Close()
	secure := httptest.NewTLSServer(http.RedirectHandler(plain.URL, http.StatusFound))
	defer secure.Close()
	_, err := HTTPFetcher{Client: secure.Client()}.fetchOnce(t.Context(), secure.URL)
	require.ErrorIs(t, err, fetch.ErrDowngrade)
}
