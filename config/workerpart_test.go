package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func workerPartOf(t *testing.T, body string) (part string, removed bool) {
	t.Helper()
	text, removed, err := WorkerPart("site.yaml", []byte("#cloud-config\n"+body))
	require.NoError(t, err)
	return string(text), removed
}

func TestWorkerPart_RemovesMasterSecretsInEverySpelling(t *testing.T) {
	for name, body := range map[string]string{
		"flag":              "k3s: {args: [--etcd-s3-secret-key=S3cret]}\n",
		"separate value":    "k3s: {args: [--etcd-s3-secret-key, S3cret]}\n",
		"after public flag": "k3s: {args: ['--disable traefik --etcd-s3-secret-key S3cret']}\n",
		"stray word":        "k3s: {args: [--disable=traefik, S3cret]}\n",
		"unknown flag":      "k3s: {args: [--future=S3cret]}\n",
		"dotted key":        "k3s.env.AWS_SECRET_ACCESS_KEY: S3cret\n",
		"environment":       "k3s:\n  env: {ANY: S3cret}\n  # env: {ANY: old-S3cret}\n",
		"merge key":         "k3s:\n  <<: {env: {ANY: S3cret}}\n",
		"datastore user":    "p2p: {auto: {ha: {external_db: 'mysql://u:S3cret?@S3cret@tcp(db:3306)/k3s'}}}\n",
		"datastore query":   "k3s:\np2p.auto.ha.external_db: postgres://db/k3s?password=S3cret\n",
	} {
		t.Run(name, func(t *testing.T) {
			part, removed := workerPartOf(t, body)
			require.True(t, removed)
			require.NotContains(t, part, "S3cret")
			other, _ := workerPartOf(t, strings.ReplaceAll(body, "S3cret", "another"))
			require.Equal(t, part, other, "its digest must not confirm a guess")
			require.True(t, IsWorkerPart([]byte(part)))

			_, _, err := ParseNode("worker.yaml", []byte(part))
			require.NoError(t, err)
			_, _, err = ParseSite("worker.yaml", []byte(part))
			require.ErrorContains(t, err, keyFromSite, "applying it would delete the masters' settings")

			again, removed, err := WorkerPart("worker.yaml", []byte(part))
			require.NoError(t, err)
			require.False(t, removed)
			require.Equal(t, part, string(again))
		})
	}
}

func TestWorkerPart_KeepsTextWithoutMasterSecrets(t *testing.T) {
	body := "k3s:\n  args: [--disable traefik, --secrets-encryption] # comment\n  env: {}\n" +
		"p2p.auto.ha.external_db: http://db:2379\n"
	part, removed := workerPartOf(t, body)
	require.False(t, removed)
	require.Equal(t, "#cloud-config\n"+body, part)
}

func TestWorkerPart_KeepsWhatWorkersAndPromotionsNeed(t *testing.T) {
	body := `p2p: {network_token: x, auto: {ha: {master_nodes: 2, external_db: 'mysql://u:S3?cret@tcp(db:3306)/k3s'}}}
k3s:
  args: [--cluster-cidr 10.50.0.0/16, --etcd-s3-secret-key=S3cret, --secrets-encryption, '--disable="a b"']
  env: &proxy {HTTPS_PROXY: "http://proxy:3128"}
  embedded_registry: true
k3s-agent: {args: [--node-label=a=b], env: *proxy}
`
	full, _, err := Parse("site.yaml", []byte("#cloud-config\n"+body), nil)
	require.NoError(t, err)
	part, _ := workerPartOf(t, body)
	worker, warnings, err := Parse("worker.yaml", []byte(part), nil)
	require.NoError(t, err)
	require.Empty(t, warnings)

	public := Args{"--cluster-cidr=10.50.0.0/16", "--secrets-encryption=true", "--disable='a b'"}
	require.Equal(t, public, worker.K3s.Args)
	require.Equal(t, "mysql://tcp(db:3306)/k3s", worker.P2P.Auto.HA.ExternalDB.Reveal())
	require.Equal(t, full.K3sAgent, worker.K3sAgent)
	for _, change := range Diff(worker, full, true, false) {
		require.Empty(t, change.RejectReason, "a promoted worker accepts the full text")
	}
	for _, change := range Diff(worker.WithMasterSettings(full), full, true, false) {
		require.Equal(t, keyFromSite, change.Key, "WithMasterSettings restores all that WorkerPart removes")
	}
}

// The policy would publish "postgres://cret" as the datastore's location.
func TestParse_RefusesAtSignInDatastoreQuery(t *testing.T) {
	text := "#cloud-config\np2p.auto.ha.external_db: postgres://db/k3s?password=S3@cret\n"
	_, _, err := Parse("site.yaml", []byte(text), nil)
	require.ErrorContains(t, err, "%40")
	require.NotContains(t, err.Error(), "cret")
}

func TestPasswordWarnings_NameUsersWithPlainTextPasswords(t *testing.T) {
	for body, warns := range map[string]bool{
		"users: [{name: ada, passwd: S3cret}]":                    true,
		"users: [{name: ada, passwd: S3cret, lock_passwd: true}]": true,
		"user: ada\npassword: S3cret":                             true,
		"stages: {boot: [{users: {ada: {passwd: S3cret}}}]}":      true,
		"users: [{name: ada, passwd: $6$salt$hash}]":              false,
		"users: [{name: ada, passwd: '!$6$salt$hash'}]":           false,
		"users: [{name: ada, passwd: '!'}]":                       false,
		"users: [{name: ada}]":                                    false,
	} {
		c, _, err := Parse("site.yaml", []byte("#cloud-config\n"+body+"\n"), nil)
		require.NoError(t, err, body)
		warnings := strings.Join(c.PasswordWarnings(), "\n")
		require.Equal(t, warns, strings.Contains(warnings, "user ada"), body)
		require.NotContains(t, warnings, "S3cret")
	}
}
