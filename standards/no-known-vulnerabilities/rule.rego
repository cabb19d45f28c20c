package standard

minor := {"informational", "low", "medium", "moderate"}

violations contains {"message": message, "path": component.path, "line": component.line} if {
	some component in input.components
	some advisory in component.advisories
	not minor[advisory.severity]
	message := sprintf("%s %s is affected by %s", [component.name, component.version, advisory.id])
}
