package standard

violations contains {"message": sprintf("the image %s has no digest", [image]), "path": "spec.image"} if {
	image := object.get(input.spec, "image", "")
	image != ""
	not contains(image, "@sha256:")
}
