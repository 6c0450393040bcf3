package cmdutil

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api"
)

// Format is an output format, as selected by -o.
type Format string

// The output formats.
const (
	FormatText Format = "text"
	FormatWide Format = "wide" // text with additional columns
	FormatJSON Format = "json"
	FormatYAML Format = "yaml"
)

// AddOutputFlag adds -o with text, JSON and YAML, and any additional formats that the command implements.
func AddOutputFlag(c *cobra.Command, additional ...Format) *Format {
	value := &formatFlag{format: FormatText}
	for _, format := range append([]Format{FormatText, FormatJSON, FormatYAML}, additional...) {
		value.choices = append(value.choices, string(format))
	}
	c.Flags().VarP(value, "output", "o", "output format: "+value.describeChoices())
	CompleteChoices(c, "output", value.choices...)
	return &value.format
}

// formatFlag is the value of -o.
type formatFlag struct {
	format  Format
	choices []string
}

func (f *formatFlag) Set(text string) error {
	if !slices.Contains(f.choices, text) {
		return errors.New("must be " + f.describeChoices())
	}
	f.format = Format(text)
	return nil
}

func (f *formatFlag) String() string { return string(f.format) }

func (*formatFlag) Type() string { return "FORMAT" }

func (f *formatFlag) describeChoices() string {
	last := len(f.choices) - 1
	return strings.Join(f.choices[:last], ", ") + " or " + f.choices[last]
}

// IsStructured reports whether the format is meant for programs.
func (f Format) IsStructured() bool { return f == FormatJSON || f == FormatYAML }

// Encode writes v in a structured format. YAML is converted from JSON, so both have the same fields in the same order.
func (f Format) Encode(w io.Writer, v any) error {
	if f != FormatYAML {
		return api.WriteJSON(w, v)
	}
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var document yaml.Node
	if err := yaml.Unmarshal(data, &document); err != nil { // JSON is valid YAML
		return fmt.Errorf("convert to YAML: %w", err)
	}
	if err := useBlockStyle(&document); err != nil {
		return fmt.Errorf("convert to YAML: %w", err)
	}
	encoder := yaml.NewEncoder(w)
	encoder.SetIndent(2)
	return errors.Join(encoder.Encode(&document), encoder.Close())
}

// useBlockStyle removes JSON's brackets and quotes. Strings are encoded again, so that those which a YAML 1.1 parser
// would read as another type, such as "no", stay quoted.
func useBlockStyle(n *yaml.Node) error {
	if n.Tag == "!!str" {
		return n.Encode(n.Value)
	}
	n.Style = 0
	for _, child := range n.Content {
		if err := useBlockStyle(child); err != nil {
			return err
		}
	}
	return nil
}

// Print writes v to the command's standard output. It calls text unless the format is structured.
func Print[T any](c *cobra.Command, format Format, v T, text func(io.Writer, T) error) error {
	if format.IsStructured() {
		return format.Encode(c.OutOrStdout(), v)
	}
	return text(c.OutOrStdout(), v)
}
