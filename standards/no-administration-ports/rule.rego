package standard

violations contains {"message": sprintf("the rule opens port %d", [port]), "path": "spec.ports"} if {
	some port in input.spec.ports
	port in {21, 22, 23, 445, 1521, 3306, 3389, 5432, 6379}
}
