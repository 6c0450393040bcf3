package condition

// Conditions of staging an OS image. The node keeps running its current image and retries, so none is an error.
var (
	ImageSourceUnknown = define(Definition{
		Code: "ImageSourceUnknown", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} cannot be staged, because the site has no source for it.",
		Remedy:  Advise("Install it with %s.", InShell.Run("muster os upgrade IMAGE")),
	})
	ImagePolicyInvalid = define(Definition{
		Code: "ImagePolicyInvalid", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} cannot be staged, because its reference or the signature policy is invalid: {error}.",
	})
	ImageSignatureRejected = define(Definition{
		Code: "ImageSignatureRejected", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} failed signature verification: {error}.",
		Remedy:  Advise("Use an image that is signed for the `cosign-key` of the nodes."),
	})
	ImageNotFound = define(Definition{
		Code: "ImageNotFound", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} was not found at its source: {error}.",
	})
	ImageCorrupt = define(Definition{
		Code: "ImageCorrupt", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} was corrupted at its source or in transit: {error}.",
		Remedy:  Advise("Push the image again, or use another mirror."),
	})
	ReleaseCorrupt = define(Definition{
		Code: "ReleaseCorrupt", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "{image} has failed its digest twice at its source, and is not downloaded again: {error}.",
		Remedy:  Advise("Push it again and run %s, or roll out another release.", resumeRollout),
	})
	ReleaseRenumbersUsers = define(Definition{
		Code: "ReleaseRenumbersUsers", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "{image} would take files away from a service: {error}.",
	})
	ImageUnbootable = define(Definition{
		Code: "ImageUnbootable", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} cannot run on this machine: {error}.",
		Remedy: Advise("Check the image with %s, and build it for this machine's architecture.",
			Anywhere.Run("muster image check IMAGE")),
	})
	ImageTooLarge = define(Definition{
		Code: "ImageTooLarge", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} does not fit on the slot partition: {error}.",
		Remedy:  Advise("Use a smaller image, or reinstall on a larger disk with %s.", Anywhere.Run("muster os install")),
	})
	ImageCacheFull = define(Definition{
		Code: "ImageCacheFull", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "There is not enough disk space for image {image}: {error}.",
		Remedy:  Advise("Free disk space on that file system."),
	})
	// The registry conditions have no remedy, because their error argument already says what was tried and what to do
	// next.
	RegistryUnreachable = define(Definition{
		Code: "RegistryUnreachable", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} cannot be pulled from a registry or a peer: {error}.",
	})
	RegistryUntrusted = define(Definition{
		Code: "RegistryUntrusted", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The TLS connection to the registry of image {image} failed: {error}.",
	})
	RegistryAccessDenied = define(Definition{
		Code: "RegistryAccessDenied", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Access to image {image} was denied: {error}.",
	})
	StagingBusy = define(Definition{
		Code: "StagingBusy", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Staging of image {image} is waiting for another operation on the OS slots: {error}.",
	})
	StagingWorkerKilled = define(Definition{
		Code: "StagingWorkerKilled", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Staging image {image} was interrupted: {error}.",
		Remedy:  Advise("Check %s for an out-of-memory kill.", InShell.Run("journalctl -k")),
	})
	StagingFailed = define(Definition{
		Code: "StagingFailed", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Image {image} cannot be staged: {error}.",
	})
)

// Conditions of images on USB drives.
var (
	USBImageAvailable = define(Definition{
		Code: "USBImageAvailable", Type: TypeRolloutPaused, Severity: Pending,
		Message: "A USB drive in {@node} has image {image}. It is not installed automatically.",
		Remedy:  Advise("To install it, run %s.", OnMaster.Run("muster rollout start {source}")),
	})
	USBImageUnverified = define(Definition{
		Code: "USBImageUnverified", Type: TypeUpdateUnavailable, Severity: Pending,
		Message: "{@node} reports image {image} on a USB drive, but images on a worker's drive cannot be verified.",
		Remedy:  Advise("To install the image, plug the drive into a master."),
	})
	USBImageRejected = define(Definition{
		Code: "USBImageRejected", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The image on the USB drive cannot be imported: {error}.",
		Remedy:  Advise("To retry, plug the drive in again."),
	})
)

// Reasons why a site does not roll out the image that a tag or the Site resource specifies.
var (
	ReleasePolicyInvalid = define(Definition{
		Code: "ReleasePolicyInvalid", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The signed release policy is invalid: {error}.",
		Remedy:  Advise("Sign the image again with a higher `seq`. If `seq` itself is invalid, delete that signature."),
	})
	ReleaseSignatureUnreadable = define(Definition{
		Code: "ReleaseSignatureUnreadable", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The image is held, because a signature that may hold it is unreadable: {error}.",
		Remedy: Advise("The site retries every ten minutes. If the signature is damaged, delete it and sign the image " +
			"again."),
	})
	ReleasePolicyMissing = define(Definition{
		Code: "ReleasePolicyMissing", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The image is not signed for the channel {channel}.",
		Remedy:  Advise("If you are its publisher, run %s.", Anywhere.Run("cosign sign -a channel={channel} -a seq=1")),
	})
	ReleasePolicyOutdated = define(Definition{
		Code: "ReleasePolicyOutdated", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The release policy's sequence number is {sequence}, but this site has already seen {latest}.",
	})
	ReleasePolicyExpired = define(Definition{
		Code: "ReleasePolicyExpired", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The release policy expired on {date}, and the followed tag has no later release.",
		Remedy:  Advise("If the publisher has moved to another tag, change upgrade.follow."),
	})
	ReleaseHeld = define(Definition{
		Code: "ReleaseHeld", Type: TypeRolloutPaused, Severity: Pending,
		Message: "The publisher has put the release on hold: {reason}.",
	})
	ReleaseNeedsNewerImage = define(Definition{
		Code: "ReleaseNeedsNewerImage", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The image requires {minimum} or newer, but {@node} runs {current}.",
		Remedy:  Advise("Replace upgrade.follow with an intermediate upgrade.release, and restore it afterwards."),
	})
	SiteResourceReplaced = define(Definition{
		Code: "SiteResourceReplaced", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The Site object is ignored, because its UID differs from that of the last one applied.",
		Remedy:  Advise("To apply it, run %s.", Anywhere.Run("kubectl annotate site site --overwrite {annotation}")),
	})
	SiteResourceRestored = define(Definition{
		Code: "SiteResourceRestored", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "The Site object is ignored, because it is older than generation {generation}, which was already " +
			"applied. The datastore was probably restored from a snapshot.",
		Remedy: Advise("To apply it, run %s.", Anywhere.Run("kubectl annotate site site --overwrite {annotation}")),
	})
)

// Conditions of the node's bundle store, and of the mirror that serves it to containerd.
var (
	ApplicationStagingFailed = define(Definition{
		Code: "ApplicationStagingFailed", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Application {version} cannot be staged: {error}.",
	})
	BundleMirrorFailed = define(Definition{
		Code: "BundleMirrorFailed", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "The node cannot serve the application's container images on {address}: {error}.",
		Remedy:  Advise("Stop the program that uses this port. %s shows it.", InShell.Run("ss -ltnp")),
	})
	ImagesNotInBundle = define(Definition{
		Code: "ImagesNotInBundle", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Pods use images that bundle {version} does not contain: {images}.",
		Remedy:  Advise("Add them to `images` in bundle.yaml, or else these pods need their registry to start."),
	})
)
