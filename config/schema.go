package config

import (
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Schema returns a JSON schema (draft 2020-12) for a cloud-config. It allows unknown keys only outside Muster's blocks.
// It accepts what [Parse] accepts, but does not check cross-key rules. null and "" select the default.
func Schema() []byte {
	root := map[string]any{
		"$schema":     "https://json-schema.org/draft/2020-12/schema",
		"$id":         "https://github.com/muster-edge/muster/cloud-config.json",
		"title":       "Muster cloud-config",
		"description": "The first line of the file must be #cloud-config.",
		"type":        "object",
	}
	properties := keyTree.schemas(false)
	for _, b := range blocks {
		if block, ok := properties[b.Name].(map[string]any); ok {
			block["description"] = b.Description
		}
	}
	root["properties"] = properties
	out, err := json.MarshalIndent(root, "", "  ")
	if err != nil {
		panic(err) // maps, slices and scalars of a fixed table always encode
	}
	return append(out, '\n')
}

// schemas returns the schemas of b's children. If open is true, unknown keys are allowed, because they only cause a
// warning.
func (b *keyNode) schemas(open bool) map[string]any {
	properties := make(map[string]any, len(b.children))
	for name, child := range b.children {
		if child.field != nil {
			properties[name] = child.field.schema()
			if name == "enable" {
				properties["enabled"] = properties[name]
			}
			continue
		}
		open := open || slices.Contains(foreignBlocks, name)
		properties[name] = map[string]any{
			"type":                 []string{"object", "null"},
			"properties":           child.schemas(open),
			"patternProperties":    map[string]any{`.\..`: true}, // dotted keys
			"additionalProperties": open,
		}
	}
	return properties
}

func (f Field) schema() map[string]any {
	s := map[string]any{"description": f.Description}
	if f.target == nil {
		return s
	}
	scalar := []string{"string", "number", "boolean"}
	switch at := f.target(defaults()).(type) {
	case *bool:
		s["type"] = []string{"boolean", "null"}
	case *int:
		s["type"], s["minimum"], s["maximum"], s["default"] = []string{"integer", "null"}, f.Min, f.Max, *at
	case *time.Duration:
		pattern := `^([0-9.]+(ns|us|µs|ms|s|m|h))*$`
		if f.allowOff {
			pattern += "|^" + durationOff + "$"
		}
		s["type"], s["pattern"], s["default"] = []string{"string", "null"}, pattern, condition.FormatExactDuration(*at)
	case *Args, *[]string, *Relays:
		s["type"], s["items"] = []string{"array", "null"}, map[string]any{"type": scalar}
		if f.allowScalar {
			s["type"] = []string{"array", "string", "null"}
		}
	case *RemoteUsers:
		s["type"] = []string{"array", "null"}
		s["items"] = map[string]any{"type": "object", "required": []string{"name", "role", "key"}, "maxProperties": 3}
	case *rollout.Gates:
		s["type"], s["maxItems"] = []string{"array", "null"}, maxGates
		s["items"] = map[string]any{"type": "object", "required": requiredGateKeys}
	case *Env:
		s["type"], s["additionalProperties"] = []string{"object", "null"}, map[string]any{"type": scalar}
	case *ChartValues, *roles.NodeTable:
		s["type"] = []string{"object", "null"}
		s["additionalProperties"] = map[string]any{"type": s["type"]}
	case *netip.Addr:
		s["type"], s["anyOf"] = []string{"string", "null"},
			[]any{map[string]any{"format": "ipv4"}, map[string]any{"format": "ipv6"}, map[string]any{"maxLength": 0}}
	default:
		s["type"] = []string{"string", "null"}
		if f.allowInteger {
			s["type"] = []string{"string", "integer", "null"}
		}
		if len(f.Choices) > 0 {
			choices := []any{nil, ""}
			for _, c := range f.Choices {
				choices = append(choices, c)
			}
			s["enum"] = choices
			s["default"] = f.Choices[0]
		}
	}
	return s
}
