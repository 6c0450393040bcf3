// Package config loads and validates a node's cloud-config.
//
// A cloud-config is a YAML map whose first comment is one of [Headers]. Muster owns the blocks p2p, k3s, k3s-agent,
// kubevip and upgrade and the keys hostname and config_url. It decodes those strictly and preserves all other,
// "foreign" blocks ([Config.Block]). Keys match Kairos's wherever Kairos has the feature, so that an existing
// cloud-config works. A Kairos key that has no effect in Muster is accepted with a [Warning].
//
// One field table drives decoding, suggestions for misspelled keys, the JSON schema ([Schema]), the effective
// configuration with its origins ([Config.Redacted]) and docs/reference/configuration.md. The subpackages do not depend on it: tree
// parses YAML, template renders templates, and stagespec converts stages to steps. All of these build on macOS and
// Windows too. Package steps, which runs the steps, needs Linux.
//
// # Guarantees
//
//   - Loading writes nothing, except that [Load] stores a valid remote configuration in its [Cache].
//   - An invalid configuration yields an [*InvalidError] of at most [tree.MaxLines] lines, each with file, line and
//     column.
//   - A value that is or might be a secret never appears in an error, a warning, a String method or the output of show.
//   - Input is bounded: [MaxSize] bytes, [tree.MaxDepth] levels, and [tree.MaxNodes] values and [tree.MaxText] bytes
//     after alias expansion. Package template bounds templates.
package config
