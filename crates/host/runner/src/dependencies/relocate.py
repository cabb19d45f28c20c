# Makes editable requirements, such as `-e ./lib`, work at any path. pip records them with the path of the build directory.
import glob, os, re, sys

project = os.getcwd()
quoted_path = re.compile(f"""(['"]){re.escape(project)}(?=[/'"])""")

for site in glob.glob(f"{project}/.venv/lib/*/site-packages"):
    for name in os.listdir(site):
        path = os.path.join(site, name)
        if not name.endswith((".pth", ".egg-link", ".py")) or not os.path.isfile(path):
            continue

        with open(path, errors="surrogateescape") as stream:
            text = stream.read()
        if project not in text:
            continue

        # A line that is a path may be relative to its file. In Python code, the project is the parent of `.venv`.
        text = re.sub(f"^{re.escape(project)}(?=/|$)", os.path.relpath(project, site), text, flags=re.MULTILINE)
        text = quoted_path.sub(r"__import__('os').path.dirname(__import__('sys').prefix) + \1", text)
        if project in text:
            sys.exit(f"error: {name} names the build directory, and would fail at run time; install that requirement without -e")

        with open(path, "w", errors="surrogateescape") as stream:
            stream.write(text)
