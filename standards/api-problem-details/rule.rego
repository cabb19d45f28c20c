package standard

violations contains {"message": sprintf("%s describes no problem document", [operation.name]), "path": operation.path} if {
	some operation in input.operations
	not "application/problem+json" in operation.error_media_types
}
