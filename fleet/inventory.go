package fleet

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// inventoryRow is a site's row in [InventoryFile].
type inventoryRow struct {
	labels map[string]string
	line   int // from 1
}

// site returns the site as it is before it has a site file.
func (r inventoryRow) site(name string) api.Site {
	return api.Site{Version: api.SiteVersion, Name: name, Members: []api.SiteMember{}, Labels: r.labels}
}

func newInventoryReader(text []byte) *csv.Reader {
	reader := csv.NewReader(bytes.NewReader(bytes.TrimPrefix(text, []byte("\ufeff")))) // spreadsheets add a BOM
	reader.Comment = '#'
	return reader
}

// parseInventory returns the rows by the sites' names. The header is "name", followed by the keys of labels. An empty
// cell sets no label.
func parseInventory(text []byte) (map[string]inventoryRow, error) {
	reader := newInventoryReader(text)
	header, err := readCells(reader)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if err := checkHeader(header); err != nil {
		return nil, err
	}
	rows := map[string]inventoryRow{}
	for {
		cells, err := readCells(reader)
		if errors.Is(err, io.EOF) {
			return rows, nil
		} else if err != nil {
			return nil, err
		}
		name := cells[0]
		var row inventoryRow
		row.line, _ = reader.FieldPos(0)
		row.labels, err = parseLabels(header[1:], cells[1:])
		if err := errors.Join(checkName(name), err); err != nil {
			return nil, fmt.Errorf("line %d: %w", row.line, err)
		}
		if _, isListed := rows[name]; isListed {
			return nil, fmt.Errorf("line %d: %s is listed twice", row.line, name)
		}
		rows[name] = row
	}
}

// readCells keeps line breaks, which makes a cell invalid. So each row is one line.
func readCells(reader *csv.Reader) ([]string, error) {
	cells, err := reader.Read()
	for i := range cells {
		cells[i] = strings.Trim(cells[i], " \t")
	}
	return cells, err
}

func checkHeader(header []string) error {
	isMisspeltRing := func(key string) bool { return key != RingLabel && strings.EqualFold(key, RingLabel) }
	switch {
	case len(header) == 0 || header[0] != "name": // not quoted, because the wrong file may hold a token
		return errors.New(`the header must start with "name", in lower case, and use commas, as in "name,region"`)
	case len(slices.Compact(slices.Sorted(slices.Values(header)))) < len(header):
		return errors.New("the header lists a label twice")
	case slices.ContainsFunc(header, isMisspeltRing):
		return fmt.Errorf("the label %q must be in lower case, or all sites would change at once", RingLabel)
	}
	return nil
}

func checkName(name string) error {
	switch {
	case name == All:
		return fmt.Errorf("the name %s is reserved for the selector", All)
	case !roles.IsLabel(name):
		return fmt.Errorf("invalid name %.64q; use lower-case letters, digits and inner hyphens", name)
	}
	return nil
}

func parseLabels(keys, values []string) (map[string]string, error) {
	all := map[string]string{}
	for i, value := range values {
		if value == "" {
			continue
		}
		if _, err := labels.ValidatedSelectorFromSet(labels.Set{keys[i]: value}); err != nil {
			return nil, fmt.Errorf("invalid label %.64q=%.64q; as in Kubernetes, use at most 63 letters, digits and "+
				"inner hyphens, underscores or dots", keys[i], value)
		}
		if _, err := parseBoxes(value); err != nil && keys[i] == boxesLabel {
			return nil, err
		}
		all[keys[i]] = value
	}
	return all, nil
}

// AddRow adds a site, with a KEY=VALUE pair for each label, unless it has exactly this row. [Directory.Enrol] writes the
// row once the site has proved valid.
func (d *Directory) AddRow(name string, pairs []string) error {
	if d.inventory == nil {
		return api.UsageError(d.checkLayout())
	}
	text := d.files[InventoryFile]
	header, _ := readCells(newInventoryReader(text)) // it was parsed before
	values, err := valuesInOrder(header[1:], pairs)
	if err := cmp.Or(checkName(name), err); err != nil {
		return api.UsageError(err)
	}
	var row inventoryRow
	if row.labels, err = parseLabels(header[1:], values); err != nil {
		return api.UsageError(err)
	}
	if old, exists := d.sites[name]; exists {
		if !maps.Equal(old.Labels, row.labels) {
			return api.UsageError(fmt.Errorf("%s exists with other labels. Edit them in %s", name, d.Path(InventoryFile)))
		}
		return nil
	}
	newline := "\n"
	if bytes.Contains(text, []byte("\r\n")) {
		newline = "\r\n"
	}
	line := strings.Join(append([]string{name}, values...), ",") // valid cells need no quotes
	d.files[InventoryFile] = []byte(strings.TrimSuffix(string(text), newline) + newline + line + newline)
	d.inventory[name] = row
	d.sites[name] = row.site(name)
	d.hasNewRow = true
	return nil
}

// valuesInOrder requires exactly one pair for each key, because a forgotten ring or size shows only after shipping.
func valuesInOrder(keys, pairs []string) (values []string, _ error) {
	usage := "NAME"
	for _, key := range keys {
		usage += " " + key + "=VALUE"
		if i := slices.IndexFunc(pairs, func(pair string) bool { return strings.HasPrefix(pair, key+"=") }); i >= 0 {
			values = append(values, pairs[i][len(key)+1:])
		}
	}
	if len(values) != len(keys) || len(pairs) != len(keys) {
		return nil, fmt.Errorf("expected %.200q, like the columns of %s. A value may be empty", usage, InventoryFile)
	}
	return values, nil
}

// editRow replaces the line of a site, if it has one, and leaves the rest of the file as it was written.
func (d *Directory) editRow(site string, edit func(line string) string) error {
	text, err := d.config.ReadFile(InventoryFile) // it may have been edited during a prompt
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	rows, err := parseInventory(text)
	row, isListed := rows[site]
	if !isListed {
		return err
	}
	lines := strings.SplitAfter(string(text), "\n")
	lines[row.line-1] = edit(lines[row.line-1])
	return d.config.WriteFile(InventoryFile, []byte(strings.Join(lines, "")), 0o644)
}
