// Package registrykeys finds the keys of a registries.yaml that K3s and Muster silently ignore.
package registrykeys

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// known lists K3s's keys (docs.k3s.io/installation/private-registry).
var known = []string{
	"mirrors", "endpoint", "rewrite", "configs", "auth", "username", "password", "identity_token", "tls", "ca_file",
	"cert_file", "key_file", "insecure_skip_verify",
}

// foreign translates the keys of Talos and containerd, without case and separators, that no prefix matches.
var foreign = map[string]string{"overridepath": "rewrite", "skipverify": "insecure_skip_verify"}

// unknownField matches only the start of a key, because a missing space turns "password:secret" into one.
var unknownField = regexp.MustCompile(`^line (\d+): field ([\w.-]{0,32})`)

// Ignored decodes text into the struct that file points to, and describes each key that it lacks. It quotes no value.
func Ignored(text []byte, file any) (all []string) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	typed, ok := errors.AsType[*yaml.TypeError](decoder.Decode(file))
	if !ok {
		return nil
	}
	for _, problem := range typed.Errors {
		if m := unknownField.FindStringSubmatch(problem); m != nil {
			all = append(all, fmt.Sprintf("K3s ignores %s on line %s of this file; %s", m[2], m[1], advice(m[2])))
		}
	}
	return all
}

func advice(key string) string {
	fold := strings.NewReplacer("_", "", "-", "").Replace
	folded := fold(strings.ToLower(key))
	i := slices.IndexFunc(known, func(k string) bool {
		return k == foreign[folded] || strings.HasPrefix(folded, fold(k)) || strings.HasPrefix(fold(k), folded)
	})
	if i < 0 || key == "" || known[i] == key {
		return "endpoint and rewrite belong under mirrors, and auth and tls under configs"
	}
	return "did you mean " + known[i] + "?"
}
