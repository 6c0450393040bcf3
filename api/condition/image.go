package condition

// Conditions of staging an OS image. The node keeps running its current image and retries, so none is an error.
var (
	ImageStaging = define(Definition{
		Code: "ImageStaging", Severity: Pending,
		Message: "Staging image {image}: {progress}.",
	})
	ImagePreloading = define(Definition{
		Code: "ImagePreloading", Severity: Pending,
		Message: "K3s is importing the container images of the staged OS image.",
	})
	ImageSourceUnknown = define(Definition{
		Code: "ImageSourceUnknown", Severity: Warning,
		Message: "Image {image} cannot be staged, because the site has no source for it.",
		Remedy:  "Install it with `muster upgrade --source REF`.",
	})
	ImagePolicyInvalid = define(Definition{
		Code: "ImagePolicyInvalid", Severity: Warning,
		Message: "Image {image} cannot be staged, because its reference or the signature policy is invalid: {error}.",
	})
	ImageSignatureRejected = define(Definition{
		Code: "ImageSignatureRejected", Severity: Warning,
		Message: "Image {image} failed signature verification: {error}.",
		Remedy:  "Sign the image with the key that `cosign-key` names (`cosign sign --key`).",
	})
	ImageNotFound = define(Definition{
		Code: "ImageNotFound", Severity: Warning,
		Message: "Image {image} was not found at its source: {error}.",
	})
	ImageCorrupt = define(Definition{
		Code: "ImageCorrupt", Severity: Warning,
		Message: "Image {image} was corrupted at its source or in transit: {error}.",
		Remedy:  "Push the image again, or use another mirror.",
	})
	ImageUnbootable = define(Definition{
		Code: "ImageUnbootable", Severity: Warning,
		Message: "Image {image} cannot run on this machine: {error}.",
		Remedy:  "Check the image with `muster image check REF`, and build it for this machine's architecture.",
	})
	ImageTooLarge = define(Definition{
		Code: "ImageTooLarge", Severity: Warning,
		Message: "Image {image} does not fit on the slot partition: {error}.",
		Remedy:  "Use a smaller image, or reinstall on a larger disk with `muster install`.",
	})
	ImageCacheFull = define(Definition{
		Code: "ImageCacheFull", Severity: Warning,
		Message: "There is not enough disk space for image {image}: {error}.",
		Remedy:  "Free disk space on that file system.",
	})
	RegistryUnreachable = define(Definition{
		Code: "RegistryUnreachable", Severity: Warning,
		Message: "Image {image} cannot be pulled from a registry or a peer: {error}.",
		Remedy:  "Check the network and the source of the image. The next attempt resumes the download.",
	})
	RegistryUntrusted = define(Definition{
		Code: "RegistryUntrusted", Severity: Warning,
		Message: "The TLS connection to the registry of image {image} failed: {error}.",
		Remedy: "Use the name in the registry's certificate, and add a private CA to `ca_certs.trusted`. " +
			"For a registry without TLS, set an http:// endpoint in /etc/rancher/k3s/registries.yaml.",
	})
	RegistryAccessDenied = define(Definition{
		Code: "RegistryAccessDenied", Severity: Warning,
		Message: "The registry denied access to image {image}: {error}.",
		Remedy:  "Check the image's name, that it was pushed, and the credentials in /etc/rancher/k3s/registries.yaml.",
	})
	StagingBusy = define(Definition{
		Code: "StagingBusy", Severity: Pending,
		Message: "Staging image {image} waits for another operation on the slots: {error}.",
	})
	StagingWorkerKilled = define(Definition{
		Code: "StagingWorkerKilled", Severity: Warning,
		Message: "Staging image {image} was interrupted: {error}.",
		Remedy:  "Check `journalctl -k` for an out-of-memory kill.",
	})
	StagingFailed = define(Definition{
		Code: "StagingFailed", Severity: Warning,
		Message: "Image {image} cannot be staged: {error}.",
	})
)

// Conditions of images on USB drives.
var (
	USBImageAvailable = define(Definition{
		Code: "USBImageAvailable", Severity: Pending,
		Message: "A USB drive in {@node} has image {image}. It is not installed automatically.",
		Remedy:  "To install it, run `muster rollout start {source}` on a master.",
	})
	USBImageUnverified = define(Definition{
		Code: "USBImageUnverified", Severity: Pending,
		Message: "{@node} reports image {image} on a USB drive. A master cannot verify a worker's report.",
		Remedy:  "To install the image, plug the drive into a master.",
	})
	USBImageRejected = define(Definition{
		Code: "USBImageRejected", Severity: Warning,
		Message: "The image on the USB drive cannot be imported: {error}.",
		Remedy:  "To retry, plug the drive in again.",
	})
)
