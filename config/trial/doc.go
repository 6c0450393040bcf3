// Package trial applies a configuration provisionally, and rolls it back automatically if it fails.
//
// A machine's configuration is one file, which every component reads at startup. [Store.Begin] replaces that file and
// saves the previous content. From then on every start is counted, until a health check calls [Store.Commit] or
// [Store.Rollback]. If neither is called, the third start rolls back, so recovery needs no network, agent or user.
//
//	Begin        state.json = trial and previous text, then file = new text
//	RecordStart  increments the count; the third start rolls back
//	Commit       state.json = new version, without a trial
//	Rollback     state.json = reason, then file = previous text, then state.json = rejected
//
// Each step is one atomic rename, and the next start completes a sequence that a power cut interrupted. A file that a
// user has edited in the meantime is never overwritten.
//
// The rollback of a trial that has run stages ends with a reboot, which resets /etc.
package trial
