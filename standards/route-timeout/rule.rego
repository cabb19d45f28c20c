package standard

violations contains {"message": sprintf("the route %s has a timeout of %d s", [route.prefix, timeout]), "path": sprintf("spec.routes[%d].limits.timeout_s", [index])} if {
	some index, route in input.spec.routes
	timeout := object.get(route, ["limits", "timeout_s"], 15)
	timeout > 120
}
