// Package template fills the Go templates of a cloud-config as Kairos does, with what the machine that reads it knows of
// itself: in the hostname, in config_url, and in what yip writes and runs.
package template

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"net/url"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/template"

	"github.com/zcalusic/sysinfo"

	"github.com/muster-edge/muster/internal/config/tree"
)

// IsTemplate tells whether a text may be a template.
func IsTemplate(text string) bool { return strings.Contains(text, "{{") }

// Machine is what the templates in hostname and config_url may ask of the machine that reads them.
type Machine struct {
	ID     string         // of /etc/machine-id; empty: none yet
	Values map[string]any // what Kairos calls .Values: product, board, network …
}

// LocalMachine asks the system. What the system does not know is missing.
func LocalMachine() Machine {
	var system sysinfo.SysInfo
	system.GetSysInfo()
	id, _ := os.ReadFile("/etc/machine-id") // a machine without one has no name by template
	return newMachine(strings.TrimSpace(string(id)), system)
}

func newMachine(id string, system sysinfo.SysInfo) Machine {
	m := Machine{ID: id, Values: make(map[string]any)}
	if raw, err := json.Marshal(system); err == nil {
		_ = json.Unmarshal(raw, &m.Values) // it was written a line above
	}
	return m
}

// sampleMachine has everything that a machine can have: a template is checked on a laptop, before its machine exists.
var sampleMachine = sync.OnceValue(func() Machine {
	var system sysinfo.SysInfo
	fillSample(reflect.ValueOf(&system).Elem())
	return newMachine("0123456789abcdef0123456789abcdef", system)
})

func fillSample(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fillSample(v.Field(i))
		}
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 8, 8))
		for i := range v.Len() {
			fillSample(v.Index(i))
		}
	case v.Kind() == reflect.String:
		v.SetString("01234567-89ab-4cde-8f01-23456789abcd")
	case v.Kind() == reflect.Uint:
		v.SetUint(1)
	}
}

// ErrUnresolved is of a template that only a real machine can fill, or not even that one.
var ErrUnresolved = errors.New("cannot be filled on this machine")

// unknownNameError is of a template that asks for more than a machine has: it is another program's, or has a slip.
type unknownNameError string

func (e unknownNameError) Error() string { return string(e) }

// unknownNamePattern finds what text/template misses: at <.Values.product.uid>: map has no entry for key "uid".
var unknownNamePattern = regexp.MustCompile(`at <(\.[\w.]+)>: (?:map has no entry|nil data|can't evaluate|nil pointer)`)

// render fills a Go template as Kairos does, within the limits of [evaluate]. Errors show nothing of the template but a
// name that is unknown.
func render(text string, data map[string]any, stubs bool) (string, error) {
	filled, err := evaluate(text, data, stubs)
	if errors.Is(err, errBudget) {
		return "", errBudget
	}
	if !errors.As(err, new(template.ExecError)) {
		return filled, err
	}
	if m := unknownNamePattern.FindStringSubmatch(err.Error()); m != nil {
		name := strings.TrimPrefix(m[1], ".")
		problem := "asks for " + tree.SafeKey(name) + ", which is not known"
		if first, _, _ := strings.Cut(name, "."); data[first] == nil {
			problem += " (known: " + strings.Join(slices.Sorted(maps.Keys(data)), ", ") + ")"
		}
		return "", unknownNameError(problem)
	}
	return "", ErrUnresolved
}

// RenderHostname fills a hostname with what Kairos offers: MachineID, ProtectedID, UUID and Random. The last two are new with
// each start there. A Kubernetes node is its name, so here they follow from the machine's ID as well.
func (m Machine) RenderHostname(text string) (string, error) {
	if m.ID == "" {
		return "", ErrUnresolved
	}
	random := m.derive("muster hostname")
	return render(text, map[string]any{
		"MachineID": m.ID, "ProtectedID": m.derive("yip"), "Random": random[:32],
		"UUID": strings.Join([]string{random[:8], random[8:12], random[12:16], random[16:20], random[20:32]}, "-"),
	}, false)
}

// RenderURL fills a config_url. Values are escaped, so that a serial number with a space or an & is one parameter still.
func (m Machine) RenderURL(text string) (string, error) {
	return render(text, map[string]any{"Values": queryEscape(m.values("kairos-config-url"))}, false)
}

// CheckText says what a template asks for that yip does not know in a step: it would write "<no value>". It returns nil for
// one that yip fills, for what is none to yip, and for one that exceeds the limits of a check.
func CheckText(text string) error {
	_, err := render(text, map[string]any{"Values": sampleMachine().values("yip")}, true)
	if unknown, ok := errors.AsType[unknownNameError](err); ok {
		return unknown
	}
	return nil // what is no template to yip stays as it is
}

func (m Machine) values(purpose string) map[string]any {
	values := make(map[string]any, len(m.Values)+2)
	maps.Copy(values, m.Values)
	values["ProtectedID"], values["Random"] = m.derive(purpose), m.derive("muster " + purpose)[:32]
	return values
}

// derive tells of a machine's ID without telling it, as systemd and Kairos do: HMAC-SHA256 of a purpose.
func (m Machine) derive(purpose string) string {
	mac := hmac.New(sha256.New, []byte(m.ID))
	mac.Write([]byte(purpose))
	return hex.EncodeToString(mac.Sum(nil))
}

func queryEscape(value any) any {
	switch v := value.(type) {
	case string:
		return url.QueryEscape(v)
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = queryEscape(v[i])
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(v))
		for name := range v {
			out[name] = queryEscape(v[name])
		}
		return out
	}
	return value
}

// TryHostname fills the template of a hostname for a machine that has everything. It returns nothing where only a
// real machine can tell.
func TryHostname(text string) (string, error) {
	return ignoreUnresolved(sampleMachine().RenderHostname(text))
}

// TryURL does the same for a config_url.
func TryURL(text string) (string, error) {
	filled, err := ignoreUnresolved(sampleMachine().RenderURL(text))
	if strings.HasPrefix(text, "{{") {
		filled = ""
	}
	return filled, err
}

func ignoreUnresolved(filled string, err error) (string, error) {
	if errors.Is(err, ErrUnresolved) {
		return "", nil
	}
	return filled, err
}
