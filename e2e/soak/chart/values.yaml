version: "" # set by each bundle
command: till
paymentKeys: {} # set by the site, by version, so that no chart works with the values of another
tills: 1
