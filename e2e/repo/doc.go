// Package repo checks the repository as a whole: the layer rules for imports, the purity of the planners, the
// listeners, and the documents against the code. It has only tests.
package repo
