package standard

is_versioned(url) if {
	some segment in split(url, "/")
	startswith(segment, "v")
	substring(segment, 1, 1) in {"1", "2", "3", "4", "5", "6", "7", "8", "9"}
}

has_versioned_servers(operation) if {
	count(operation.base_paths) > 0
	every base_path in operation.base_paths {
		is_versioned(base_path)
	}
}

violations contains {"message": sprintf("%s has no version in its path", [operation.name]), "path": operation.path} if {
	some operation in input.operations
	not is_versioned(operation.url)
	not has_versioned_servers(operation)
}
