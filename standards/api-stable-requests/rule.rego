package standard

violations contains {"message": change.message, "path": change.path} if {
	some change in input.breaking_changes
	change.direction == "request"
}
