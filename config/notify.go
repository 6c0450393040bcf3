package config

import (
	"encoding/base64"
	"slices"
	"strings"
)

// Notify configures notifications to external services.
type Notify struct {
	Webhook   Secret // URL
	Secret    Secret // whsec_…; empty: notifications are unsigned
	Events    []string
	Heartbeat Secret // URL
}

// EventKinds are the kinds of events that `muster logs events` shows.
var EventKinds = []string{
	"configuration", "conflict", "coordinator", "decision", "enrolled", "etcd", "failover", "feature",
	"founding", "generation", "identity", "image", "kubernetes", "ledger", "moved", "phase", "reboot", "recovery",
	"replacement", "request", "restore", "revoked", "rollout", "site", "site-merged", "snapshot", "stage",
	"state-corrupt", "tiebreaker", "token", "uplink", "user", "vip", "vpn",
}

// defaultEvents need a person, or change who controls the site or its data. No routine operation may record one of them.
var defaultEvents = []string{"site", "revoked", "recovery", "restore", "conflict", "site-merged", "state-corrupt"}

func checkEventKind(text string) string {
	if !slices.Contains(EventKinds, text) {
		return "must be one of these event kinds: " + strings.Join(EventKinds, ", ")
	}
	return ""
}

// webhookSecretPrefix is the prefix of a Standard Webhooks secret.
const webhookSecretPrefix = "whsec_"

// checkWebhookSecret requires 24 to 64 bytes, as Standard Webhooks does.
func checkWebhookSecret(text string) string {
	encoded, found := strings.CutPrefix(text, webhookSecretPrefix)
	key, err := base64.StdEncoding.DecodeString(encoded)
	validLength := len(key) >= 24 && len(key) <= 64
	if !found || err != nil || !validLength {
		return "must be whsec_ followed by 24 to 64 base64-encoded bytes; generate one with `echo whsec_$(openssl " +
			"rand -base64 24)`"
	}
	return ""
}

// SigningKey returns the key that signs notifications. It is empty if no secret is set.
func (n Notify) SigningKey() []byte {
	key, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(n.Secret.Reveal(), webhookSecretPrefix)) // already validated
	return key
}
