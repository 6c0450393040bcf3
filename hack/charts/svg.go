package charts

import (
	_ "embed"
	"math"
	"strings"
	"text/template"
	"unicode/utf8"
)

// The layout, in pixels.
const (
	width      = 640
	margin     = 16
	lineHeight = 18 // of a bar, and the space below it
	groupGap   = 10
	charWidth  = 7  // an estimate for the labels, since the reader's font is unknown
	valueWidth = 90 // for the text after the longest bar
)

//go:embed chart.svg.tmpl
var svgSource string

var svgTemplate = template.Must(template.New("chart").Parse(svgSource))

// drawing is the input of svgTemplate.
type drawing struct {
	Title         string
	Width, Height int
	Legend, Bars  []box
	Labels        []box
}

// box is a rectangle with a text after it, or a label that ends at X.
type box struct {
	X, Y, Width int
	Colour      int // the number of a CSS class
	Text        string
}

func (c chart) render(groups []group) (string, error) {
	d := drawing{Title: c.title, Width: width}
	y := margin + lineHeight + groupGap
	if len(c.columns) > 1 {
		x := margin
		for i, column := range c.columns {
			d.Legend = append(d.Legend, box{X: x, Y: y, Width: 14, Colour: i, Text: column})
			x += textWidth(column) + 2*margin
		}
		y += lineHeight + groupGap
	}
	left := 0
	for _, g := range groups {
		left = max(left, 2*margin+textWidth(g.label))
	}
	for _, g := range groups {
		limit := largest(groups...)
		if c.mixedUnits {
			limit = largest(g)
		}
		d.Labels = append(d.Labels, box{X: left, Y: y + (len(g.values)-1)*lineHeight/2, Text: g.label})
		for i, v := range g.values {
			bar := box{X: left, Y: y, Colour: i, Text: v.text}
			if !strings.HasPrefix(g.label, c.highlight) {
				bar.Colour = 1
			}
			if v.number > 0 {
				bar.Width = int(math.Ceil(v.number / limit * float64(width-valueWidth-left)))
			}
			d.Bars = append(d.Bars, bar)
			y += lineHeight
		}
		y += groupGap
	}
	d.Height = y
	var svg strings.Builder
	err := svgTemplate.Execute(&svg, d)
	return svg.String(), err
}

func textWidth(text string) int { return charWidth * utf8.RuneCountInString(text) }

func largest(groups ...group) (number float64) {
	for _, g := range groups {
		for _, v := range g.values {
			number = max(number, v.number)
		}
	}
	return number
}
