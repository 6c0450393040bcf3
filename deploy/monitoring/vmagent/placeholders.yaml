# For `placeholder_values` in bundle.yaml. Each site sets its own.
url: https://placeholder.example/api/v1/write
site: placeholder
