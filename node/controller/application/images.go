package application

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/k3s/workloads"
)

// maxReportedImages limits the images that a condition names.
const maxReportedImages = 5

// imagesOf returns the images of an object's pods, sorted.
func imagesOf(o workloads.Object) (names []string) {
	for _, pod := range o.Pods {
		if !pod.Terminating {
			names = append(names, pod.Images...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// digestIn returns the digest that an application has for a pod's image, or "".
func digestIn(app *bundle.Application, image string) string {
	name, _ := bundle.NormalizeName(image) // no bundle has an invalid one
	for _, i := range app.Images {
		if digest := i.Manifest.Digest.String(); i.Name == name || strings.HasSuffix(name, "@"+digest) {
			return digest
		}
	}
	return ""
}

// missingImages returns a condition if pods use images that the bundle lacks, such as an operator's defaults. A site
// with an uplink pulls them, and would otherwise hide the gap from the sites without one.
func missingImages(app *bundle.Application, o observation) condition.Condition {
	var missing []string
	for _, chart := range o.charts {
		for _, object := range chart.objects {
			// During a rolling update, the previous version's pods run too.
			lacksImage := slices.ContainsFunc(object.Pods, func(p workloads.Pod) bool { return p.LacksImage })
			if isTelling := object.NotReady == "" || lacksImage; isTelling && !object.IsAddon {
				missing = append(missing, imagesOf(object)...)
			}
		}
	}
	missing = slices.DeleteFunc(missing, func(image string) bool { return digestIn(app, image) != "" })
	slices.Sort(missing)
	if len(missing) == 0 {
		return condition.Condition{}
	}
	missing = slices.Compact(missing)
	return condition.ImagesNotInBundle.New("version", app.Version, "images", missing[:min(len(missing), maxReportedImages)])
}
