package standard

violations contains {"message": sprintf("the route %s accepts more than 8 MiB", [route.prefix]), "path": sprintf("spec.routes[%d].limits.body_bytes", [index])} if {
	some index, route in input.spec.routes
	object.get(route, ["limits", "body_bytes"], 0) > 8388608
}
