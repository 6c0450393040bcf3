// Package template renders the Go templates of a cloud-config with data about the local machine, as Kairos does.
// Templates may appear in hostname, in config_url, and in yip's files and commands.
package template

import (
	"crypto/hmac"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/template"

	"github.com/muster-edge/muster/config/tree"
)

// IsTemplate reports whether text may be a template.
func IsTemplate(text string) bool { return strings.Contains(text, "{{") }

// Machine is the data available to the templates in hostname and config_url.
type Machine struct {
	ID     string         // of /etc/machine-id; empty: none yet
	Values map[string]any // what Kairos calls .Values: product, board, network …
}

// sampleValues is a sysinfo.SysInfo with every field set. That package does not build on Windows.
//
//go:embed sample.json
var sampleValues []byte

// sampleDevices is the number of disks, and of NICs, that a template may index.
const sampleDevices = 8

// sampleMachine is used to validate a template before the target machine exists.
var sampleMachine = sync.OnceValue(func() Machine {
	m := Machine{ID: "0123456789abcdef0123456789abcdef"}
	_ = json.Unmarshal(sampleValues, &m.Values) // a test checks the file
	for key, value := range m.Values {
		if devices, isList := value.([]any); isList {
			m.Values[key] = slices.Repeat(devices, sampleDevices)
		}
	}
	return m
})

// ErrUnresolved indicates a template that cannot be rendered with this machine's data.
var ErrUnresolved = errors.New("cannot be rendered on this machine")

// unknownNameError indicates a template that uses an undefined name. It has a typo, or is meant for other software.
type unknownNameError string

func (e unknownNameError) Error() string { return string(e) }

// unknownNamePattern extracts the name from a text/template error such as: at <.Values.product.uid>: map has no entry
// for key "uid".
var unknownNamePattern = regexp.MustCompile(`at <(\.[\w.]+)>: (?:map has no entry|nil data|can't evaluate|nil pointer)`)

// render renders a Go template as Kairos does, within the limits of [evaluate]. Errors reveal nothing of the template
// except an unknown name.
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
		problem := "refers to " + tree.SafeKey(name) + ", which is undefined"
		if first, _, _ := strings.Cut(name, "."); data[first] == nil {
			problem += " (available: " + strings.Join(slices.Sorted(maps.Keys(data)), ", ") + ")"
		}
		return "", unknownNameError(problem)
	}
	return "", ErrUnresolved
}

// RenderHostname renders a hostname with Kairos's variables MachineID, ProtectedID, UUID and Random. Kairos regenerates
// the last two on every boot. Muster derives them from the machine ID, because a Kubernetes node is identified by its
// name.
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

// RenderURL renders a config_url. Values are query-escaped, so that a serial number with a space or & remains one
// parameter.
func (m Machine) RenderURL(text string) (string, error) {
	return render(text, map[string]any{"Values": queryEscape(m.values("kairos-config-url"))}, false)
}

// CheckText returns an error if a step's template uses a name that yip does not provide, and would render as "<no
// value>". It returns nil for a valid template, for text that yip does not parse as one, and for a template that
// exceeds the evaluation limits.
func CheckText(text string) error {
	_, err := render(text, map[string]any{"Values": sampleMachine().values("yip")}, true)
	if unknown, ok := errors.AsType[unknownNameError](err); ok {
		return unknown
	}
	return nil // yip leaves an unparsable template unchanged
}

func (m Machine) values(purpose string) map[string]any {
	values := make(map[string]any, len(m.Values)+2)
	maps.Copy(values, m.Values)
	values["ProtectedID"], values["Random"] = m.derive(purpose), m.derive("muster " + purpose)[:32]
	return values
}

// derive returns an application-specific ID that does not reveal the machine ID. Like systemd and Kairos, it uses
// HMAC-SHA256.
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

// TryHostname renders a hostname template for a sample machine. It returns "" if that requires a real machine.
func TryHostname(text string) (string, error) {
	return ignoreUnresolved(sampleMachine().RenderHostname(text))
}

// TryURL is like [TryHostname] for a config_url.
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
