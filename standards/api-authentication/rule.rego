package standard

violations contains {"message": sprintf("%s allows anonymous requests", [operation.name]), "path": operation.path} if {
	some operation in input.operations
	operation.is_secured == false
}
