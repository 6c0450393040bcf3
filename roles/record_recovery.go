package roles

import "fmt"

// Records that let a node with an old copy of the ledger verify who the masters are now. Package ledger checks their
// signatures.
const (
	// PrefixRecovery has one record for each ledger recovery, which says which node ran it and which copy of the ledger
	// it used.
	PrefixRecovery = "recovery/"
	// PrefixPromotion has one record for each transaction that added masters, signed by its coordinator.
	PrefixPromotion = "promotion/"
	// PrefixConfirmation has one Confirmation for each confirmed recovery.
	PrefixConfirmation = "confirmation/"
)

// Limits of a Confirmation.
const (
	MaxConfirmations    = 4
	MaxConfirmationSize = 4 << 10 // bytes; a signature by an RSA key of 8192 bits has 2.2 KiB
)

// Confirmation holds signatures that confirm a recovery. There can be several, because nodes can trust different keys.
type Confirmation struct {
	// Signatures are in OpenSSH's binary SSHSIG format.
	Signatures [][]byte `json:"signatures"`
}

func checkConfirmation(c change[Confirmation]) error {
	if _, recovered := c.Before.Get(PrefixRecovery + string(c.node)); !recovered {
		return fmt.Errorf("there is no recovery %.32q to confirm", string(c.node))
	}
	if len(c.new.Signatures) > MaxConfirmations {
		return fmt.Errorf("a recovery can have at most %d confirmations", MaxConfirmations)
	}
	for _, signature := range c.new.Signatures {
		if len(signature) > MaxConfirmationSize {
			return fmt.Errorf("a confirmation has %d bytes; the limit is %d", len(signature), MaxConfirmationSize)
		}
	}
	return nil
}
