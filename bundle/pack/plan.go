package pack

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/upgrade/image"
)

// Options configures a [Plan].
type Options struct {
	Helm Helm
	// KubeVersion is the version that charts are rendered for, unless bundle.yaml names one.
	KubeVersion string
	// Images configures how images are read. Its Key applies only to the OS image, and its Progress must be set.
	Images image.Options
	// Warn receives what the user should know although packing continues. It must be set.
	Warn func(message string)
}

// Plan is a bundle whose charts have been rendered and checked.
type Plan struct {
	spec    *Spec
	options Options
	charts  []*chart
	images  map[string]Image // by name
	pins    pins             // for the next lock file
}

// Action says what packing does with an image.
type Action string

// The actions. A plan with an Undecided image cannot be packed.
const (
	Include   Action = "include"
	Skip      Action = "skip"
	Undecided Action = "undecided"
)

// Image is an image that the charts or bundle.yaml name.
type Image struct {
	Name   string `json:"name"` // normalized
	Action Action `json:"action"`
	// Candidate is true if the charts have the name only outside a container's image, such as in an argument.
	Candidate bool `json:"candidate"`
	// Chart and Object are where the name was found first, and Key is a candidate's key, flag or variable there. All
	// are empty if only bundle.yaml has the name.
	Chart  string `json:"chart,omitempty"`
	Object string `json:"object,omitempty"`
	Key    string `json:"key,omitempty"`
}

// Origin describes where the name was found.
func (i Image) Origin() string {
	switch {
	case i.Chart == "":
		return "`images` only"
	case i.Candidate:
		return fmt.Sprintf("%s: %s, %s", i.Chart, i.Object, i.Key)
	}
	return i.Chart + ": " + i.Object
}

// NewPlan renders the charts as a new site would, checks them against its limits, and finds their images. It downloads
// remote charts but no image, and writes only temporary files.
func NewPlan(ctx context.Context, s *Spec, o Options) (*Plan, error) {
	p := &Plan{spec: s, options: o, images: map[string]Image{}}
	p.pins = pins{Charts: map[string]chartPin{}, Images: map[string]string{}}
	apis := k3sAPIs()
	for n := range s.Charts {
		c, err := p.renderChart(ctx, n, apis)
		if err != nil {
			return nil, err
		}
		if err := p.findImages(c); err != nil {
			return nil, c.at.errorf("chart %s: %w", c.Name, err)
		}
		p.charts = append(p.charts, c)
	}
	for _, listed := range s.Images {
		i := p.images[listed.Name]
		i.Name = listed.Name
		i.Action = Include
		p.images[i.Name] = i
	}
	for _, name := range s.SkipImages {
		if i, isUsed := p.images[name]; isUsed {
			i.Action = Skip
			p.images[name] = i
		}
	}
	return p, p.checkCharts()
}

func (p *Plan) report(step string) { p.options.Images.Progress(image.Progress{Step: step}) }

func (p *Plan) warnf(format string, args ...any) { p.options.Warn(fmt.Sprintf(format, args...)) }

func (p *Plan) findImages(c *chart) error {
	searched := map[string]bool{} // most objects are the same in each rendering
	for _, o := range slices.Concat(c.first, c.installed, c.upgraded) {
		if searched[string(o.text)] {
			continue
		}
		searched[string(o.text)] = true
		names, err := workloadImages(o)
		if err != nil {
			return err
		}
		for _, name := range names {
			if p.images[name].Action != Include {
				p.images[name] = Image{Name: name, Action: Include, Chart: c.Name, Object: o.String()}
			}
		}
		for name, key := range findCandidates(o) {
			p.images[name] = cmp.Or(p.images[name], Image{
				Name: name, Action: Undecided, Candidate: true, Chart: c.Name, Object: o.String(), Key: key,
			})
		}
	}
	return nil
}

// Images returns the images, sorted by name.
func (p *Plan) Images() []Image {
	all := slices.AppendSeq([]Image{}, maps.Values(p.images))
	slices.SortFunc(all, func(a, b Image) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// CheckImages returns an [ErrSpec] unless bundle.yaml includes or skips every candidate, and skips nothing unused.
func (p *Plan) CheckImages() error {
	for n, name := range p.spec.SkipImages {
		if _, isUsed := p.images[name]; !isUsed { // after a chart's upgrade, the image's new tag would be packed
			return p.spec.file.at("skip_images", n).errorf(
				"no chart uses %s. To see the images that they use, add --list-images", name)
		}
	}
	var list strings.Builder
	for _, i := range p.Images() {
		if i.Action == Undecided {
			fmt.Fprintf(&list, "\n  - %s  # %s", i.Name, i.Origin())
		}
	}
	if list.Len() == 0 {
		return nil
	}
	return inputError{fmt.Errorf("the charts may also run these images. In %s, add each to `images` to pack it, "+
		"or to `skip_images` if your sites do not need it:%s", p.spec.file.path, &list)}
}
