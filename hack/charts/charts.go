// Package charts draws the main tables of docs/reference/benchmarks.md as SVG bar charts. The page is the only source
// of data, and a test fails if a chart differs from its table. `make charts` redraws them.
package charts

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// chart selects cells from the first table of a generated section. Each row becomes a group of bars.
type chart struct {
	file    string
	section string // the name in the section's markers
	title   string
	// rows matches the rows to draw, as "cell|cell|…".
	rows string
	// columns has the heading of each column to draw. The first is highlighted.
	columns []string
	// highlight, if set, is the prefix of the only row that is highlighted.
	highlight string
	// mixedUnits scales each row separately.
	mixedUnits bool
}

var charts = []chart{
	{
		file: "throughput.svg", section: "throughput", title: "TCP throughput in Gbit/s (higher is better)",
		rows: `^(edgevpn|nebula|wireguard-go|muster)`, columns: []string{"Gbit/s"}, highlight: "muster",
	},
	{
		file: "convergence.svg", section: "convergence", title: "Convergence time by number of nodes (lower is better)",
		columns: []string{"Muster: role and address", "EdgeVPN --dhcp: address"},
	},
	{
		file: "idle.svg", section: "idle", title: "Resource usage of an idle node (lower is better)",
		rows: `^(traffic|CPU|RSS|private memory), mean`, columns: []string{"Muster", "EdgeVPN"}, mixedUnits: true,
	},
	{
		file: "failover.svg", section: "FailoverFollower",
		title:   "Downtime after the power cut of a master that is not the leader (lower is better)",
		columns: []string{"median"},
	},
	{
		file: "images.svg", section: "Images", title: "Time to stage an entirely new image, by number of nodes (lower is better)",
		rows: `^\d+\|100 %`, columns: []string{"rollout", "independent pulls"},
	},
}

// Draw returns the charts of the benchmarks page by file name.
func Draw(page string) (map[string]string, error) {
	files := map[string]string{}
	for _, c := range charts {
		groups, err := c.read(page)
		if err == nil {
			files[c.file], err = c.render(groups)
		}
		if err != nil {
			return nil, fmt.Errorf("draw %s: %w", c.file, err)
		}
	}
	return files, nil
}

// group is a table row.
type group struct {
	label  string
	values []value // one for each of the chart's columns
}

type value struct {
	text   string
	number float64 // 0 if the text is not a measurement, such as "failed"
}

func (c chart) read(page string) ([]group, error) {
	table := firstTable(page, c.section)
	if len(table) < 2 {
		return nil, fmt.Errorf("section %s has no table", c.section)
	}
	header, rows := table[0], table[2:] // the second line is the rule
	selected := regexp.MustCompile(c.rows)
	var groups []group
	for _, row := range rows {
		if !selected.MatchString(strings.Join(row, "|")) {
			continue
		}
		g := group{label: row[0]}
		for _, column := range c.columns {
			i := slices.Index(header, column)
			if i < 0 || i >= len(row) {
				return nil, fmt.Errorf("row %q has no column %q", g.label, column)
			}
			g.values = append(g.values, parseValue(row[i]))
		}
		groups = append(groups, g)
	}
	if len(groups) == 0 {
		return nil, fmt.Errorf("no row matches %q", c.rows)
	}
	return groups, nil
}

// firstTable returns the cells of a section's first table, without Markdown formatting.
func firstTable(page, section string) [][]string {
	_, text, _ := strings.Cut(page, "<!-- bench:"+section+":begin -->")
	text, _, _ = strings.Cut(text, "<!-- bench:"+section+":end -->")
	text = regexp.MustCompile(`(?m)(^\|.*\n)+`).FindString(text)
	var table [][]string
	for line := range strings.Lines(strings.NewReplacer("`", "", "**", "").Replace(text)) {
		cells := strings.Split(strings.Trim(line, "|\n"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		table = append(table, cells)
	}
	return table
}

// parseValue reads the first figure of a cell: "12 s" of "12 s (14)" or of "12 s, 0.2 images".
func parseValue(cell string) value {
	text, _, _ := strings.Cut(cell, " (")
	text, _, _ = strings.Cut(text, ", ")
	digits, _, _ := strings.Cut(text, " ")
	number, _ := strconv.ParseFloat(digits, 64) // 0 after a syntax error
	return value{text: text, number: number}
}
