package member

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// Each set of the application's values is a secret of its own, which outlives its revision of the configuration. Its ID
// is random, because every member can read it.

// Errors of [Secrets.Values].
var (
	ErrValuesPending = errors.New("the site's values are not encrypted for this node yet")
	ErrValuesLost    = errors.New("no master can decrypt the site's values")
)

// valuesIDLength is the number of base32 digits in an ID.
const valuesIDLength = 12

// Values returns the values with an ID. The empty ID has none.
func (k *Secrets) Values(view decisions.View, id string) (config.ChartValues, error) {
	values := config.ChartValues{}
	if id == "" {
		return values, nil
	}
	secret, err := secrets.Read(view, roles.SecretValues+id)
	if err != nil {
		return nil, err
	}
	packed, err := k.Open(view, roles.SecretValues+id)
	switch {
	case err != nil:
		return nil, err
	case packed == "" && mastersCanRead(view, secret):
		return nil, ErrValuesPending
	case packed == "":
		return nil, ErrValuesLost
	}
	doc, err := trial.Unpack([]byte(packed))
	if err != nil || json.Unmarshal(doc.Text, &values) != nil { // the cause may quote a value
		return nil, fmt.Errorf("the values %s are malformed", id)
	}
	return values, nil
}

// PlanValues returns the ID for the values of a revision that names a release, and extends txn to store them. Values
// that the site still has keep their ID, so that they do not count as a change.
func (k *Secrets) PlanValues(
	s *site.Snapshot, txn decisions.Txn, release string, values config.ChartValues,
) (string, decisions.Txn, error) {
	if len(values) == 0 {
		return "", txn, nil
	}
	for _, id := range append([]string{s.Settings.Values}, s.RolloutState.UsedValues()...) {
		stored, err := k.Values(s.View, id)
		if err == nil && maps.Equal(stored, values) {
			key := roles.SecretKey(roles.SecretValues + id)
			return id, txn.If(key, s.View.IndexOf(key)), nil
		}
		// Supplying lost values again is a repair. It must not wait for a trial, which would have nothing to return to.
		if errors.Is(err, ErrValuesLost) && id == s.Settings.Values && release == s.Settings.Release {
			return sealValues(s.View, txn, id, values)
		}
	}
	return AddValues(s.View, txn, values)
}

// AddValues extends txn to store values under a new ID, which it returns.
func AddValues(view decisions.View, txn decisions.Txn, values config.ChartValues) (string, decisions.Txn, error) {
	if len(values) == 0 {
		return "", txn, nil
	}
	return sealValues(view, txn, strings.ToLower(rand.Text()[:valuesIDLength]), values)
}

func sealValues(view decisions.View, txn decisions.Txn, id string, values config.ChartValues) (string, decisions.Txn, error) {
	plain := map[string]string{}
	for chart, text := range values {
		plain[chart] = text.Reveal()
	}
	text, _ := json.Marshal(plain) // strings are always encodable
	packed, err := trial.Document{Text: text}.Pack()
	if err != nil {
		return id, txn, fmt.Errorf("applications.values: %w", err)
	}
	txn, err = AddSecret(view, txn, roles.SecretValues+id, packed, ledger.Masters(view))
	return id, txn, err
}

// usedValues returns the names of the secrets with values that the site needs.
func usedValues(s *site.Snapshot) (names []string) {
	for _, id := range append(s.RolloutState.UsedValues(), s.Settings.Values) {
		if name := roles.SecretValues + id; id != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// deleteUnusedValues deletes one of the other secrets with values. The commit causes the next run.
func (k *Secrets) deleteUnusedValues(ctx context.Context, s *site.Snapshot) error {
	used := usedValues(s)
	for _, e := range s.View.List(roles.SecretKey(roles.SecretValues)) {
		if !slices.Contains(used, strings.TrimPrefix(e.Key, roles.PrefixSecret)) {
			return k.propose(ctx, site.IfUnchanged(s.View, roles.KeySettings, roles.KeyRollout, e.Key).Delete(e.Key))
		}
	}
	return nil
}
