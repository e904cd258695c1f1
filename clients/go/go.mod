module revolve.invalid/client

go 1.27
