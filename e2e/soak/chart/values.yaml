version: "" # set by each bundle
paymentKey: "" # set by the site
tills: 1
