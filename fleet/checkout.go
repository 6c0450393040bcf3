package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// Checkout is the place of a fleet directory in its Git history. It is zero without Git.
type Checkout struct {
	// Commit is the last one that has changed what the sites get. Later commits, such as those of a timer that records
	// pins, make nobody's checkout old.
	Commit string
	// Uncommitted names the hand-edited files that differ from HEAD.
	Uncommitted []string

	hasGit, isShallow bool
	ancestors         map[string]bool // including HEAD
}

// HasGit reports whether the directory is in a Git repository.
func (c Checkout) HasGit() bool { return c.hasGit }

// Checkout reads the directory's history. It uses no network.
func (d *Directory) Checkout(ctx context.Context) (Checkout, error) {
	dir := d.config.SitesDir()
	_, prefix, err := findRepository(dir)
	if errors.Is(err, errNoRepository) {
		return Checkout{}, nil
	}
	if err == nil && prefix != "" {
		// It may be below the work tree of something else. Git never calls a tracked file ignored.
		if _, err := git(ctx, dir, nil, "--no-literal-pathspecs", "check-ignore", "./"+prefix+InventoryFile); err == nil {
			return Checkout{}, nil
		}
	}
	run := func(args ...string) string {
		var out []byte
		if err == nil {
			out, err = git(ctx, dir, nil, args...)
		}
		return strings.TrimSpace(string(out))
	}
	c := Checkout{hasGit: true, ancestors: map[string]bool{}}
	commits := strings.Fields(run("rev-list", "--ignore-missing", "HEAD", "--"))
	if len(commits) == 0 { // as after `git init`
		c.Uncommitted = d.EditedSince(newDirectory(d.config))
		return c, err
	}
	for _, commit := range commits {
		c.ancestors[commit] = true
	}
	// Without --full-history, a merge that discards one side's changes would count as older than that side.
	args := []string{"rev-list", "--max-count=1", "--full-history", "--topo-order", commits[0], "--"}
	for _, name := range []string{InventoryFile, baseFile, baseName + sopsSuffix, labelsDir, sitesDir, DenyFile} {
		args = append(args, prefix+name)
	}
	c.Commit = run(args...)
	c.isShallow = run("rev-parse", "--is-shallow-repository") == "true"
	if err != nil {
		return c, err
	}
	head, err := d.At(ctx, commits[0])
	if err == nil {
		c.Uncommitted = d.EditedSince(head)
	}
	return c, err
}

// fetchTimeout limits how long a Git server that hangs can delay a run.
const fetchTimeout = 20 * time.Second

// IsBehind fetches the current branch's upstream, if it has one, and reports whether that has changes to the directory
// which HEAD lacks. If the fetch fails, it returns the error together with the answer as of the last fetch.
func (d *Directory) IsBehind(ctx context.Context) (bool, error) {
	dir := d.config.SitesDir()
	if upstream, _ := git(ctx, dir, nil, "rev-parse", "--verify", "@{upstream}"); len(upstream) == 0 {
		return false, nil
	}
	fetchCtx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	_, fetchErr := git(fetchCtx, dir, nil, "fetch", "--quiet", "--no-recurse-submodules")
	_, prefix, _ := findRepository(dir) // git reports its error
	missing, err := git(ctx, dir, nil, "rev-list", "--max-count=1", "HEAD..@{upstream}", "--", cmp.Or(prefix, "."))
	return len(missing) > 0, cmp.Or(fetchErr, err)
}

// explainNewer says why the checkout is too old for a site that has seen source.
func (c Checkout) explainNewer(source roles.Source) string {
	cause := "which is not an ancestor of HEAD. Have it pushed, and run `git pull`"
	if !c.hasGit {
		cause = "but this directory is not in Git. Use a clone"
	} else if c.isShallow {
		cause = "which this shallow clone lacks. Run `git pull --unshallow`"
	}
	source.IsUncommitted = false // the commit below those edits is what is missing
	return fmt.Sprintf("It has seen %s, %s.", api.DescribeSource(source), cause)
}
