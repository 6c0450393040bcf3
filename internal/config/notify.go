package config

import (
	"encoding/base64"
	"slices"
	"strings"
)

// Notify says whom to tell outside of the site.
type Notify struct {
	Webhook   Secret // URL
	Secret    Secret // whsec_…; empty: notices are not signed
	Events    []string
	Heartbeat Secret // URL
}

// EventKinds are those of `muster events`.
var EventKinds = []string{
	"configuration", "conflict", "coordinator", "decision", "disk", "enrolled", "etcd", "feature", "founding",
	"generation", "identity", "image", "kubernetes", "ledger", "moved", "phase", "reboot", "recovery",
	"replacement", "request", "restore", "revoked", "rollout", "site", "site-merged", "snapshot", "stage",
	"state-corrupt", "tiebreaker", "token", "uplink", "user", "vip", "vpn",
}

// defaultEvents are those that somebody has to know, or asked for.
var defaultEvents = []string{"site", "replacement", "revoked", "recovery", "restore", "conflict", "site-merged", "state-corrupt"}

func checkEventKind(text string) string {
	if !slices.Contains(EventKinds, text) {
		return "must be a kind of `muster events`: " + strings.Join(EventKinds, ", ")
	}
	return ""
}

// webhookSecretPrefix begins a secret of Standard Webhooks.
const webhookSecretPrefix = "whsec_"

// checkWebhookSecret asks for 24 to 64 bytes, as the standard does.
func checkWebhookSecret(text string) string {
	encoded, found := strings.CutPrefix(text, webhookSecretPrefix)
	key, err := base64.StdEncoding.DecodeString(encoded)
	validLength := len(key) >= 24 && len(key) <= 64
	if !found || err != nil || !validLength {
		return "must be whsec_ and 24 to 64 bytes in base64, as `echo whsec_$(openssl rand -base64 24)` prints"
	}
	return ""
}

// SigningKey is what signs notices; nil without a secret.
func (n Notify) SigningKey() []byte {
	key, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(n.Secret.Reveal(), webhookSecretPrefix)) // it was checked
	return key
}
