image: cert-manager:1
# The port that the webhook's Service sends to. With any other, all pods are ready and the webhook does not answer.
webhookPort: 10250
