package standard

is_restricted(license) if {
	some prefix in ["AGPL", "BUSL", "CC-BY-NC", "SSPL"]
	startswith(upper(license), prefix)
}

violations contains {"message": sprintf("%s is licensed under %s", [component.name, concat(" or ", alternatives)]), "path": component.path, "line": component.line} if {
	some component in input.components
	some alternatives in component.licenses
	every license in alternatives {
		is_restricted(license)
	}
}
