package standard

violations contains {"message": sprintf("%s allows anonymous requests, or names an undefined security scheme", [operation.name]), "path": operation.path} if {
	some operation in input.operations
	operation.is_secured == false
}
