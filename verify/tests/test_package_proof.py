"""The phases of the package proof share their containers, and resume after a failure. Scripts stand in for the build and the proof."""

from verify.builds import PROGRAMS
from verify.execution import PACKAGE_PROOF

from .repository import RepositoryTest

MAKEFILE = f"release-tools:\n\tmkdir -p target/release/examples && cd target/release && touch {' '.join(PROGRAMS)}\n"
# The arguments are PROGRAMS --keep DIRECTORY PHASE. A phase after the installation needs the file that the installation leaves.
PROOF = """#!/bin/sh -e
echo "$4" >> target/ran
case $4 in
  install) touch "$3/installed" ;;
  destroy) ;;
  *) test -e "$3/installed"; test ! -e "target/$4-fails" ;;
esac
"""


class Phases(RepositoryTest):
    def test_phase_without_containers_installs_them_first(self):
        self.declare('[[part]]\nminutes = 1\nphases = ["install", "upgrade", "restore", "support"]\n')
        self.write("Makefile", MAKEFILE)
        for name, text in [("scripts/install-deps", "#!/bin/sh\n"), (PACKAGE_PROOF, PROOF)]:
            self.write(name, text)
            (self.root / name).chmod(0o755)

        self.write("target/upgrade-fails", "")
        self.verify(1, "run")
        self.assertEqual(self.take_ran(), ["install", "upgrade", "destroy", "install", "restore", "support", "destroy"])
        self.assertEqual(self.result("package/support")["notes"], ["ran after install, restore"])

        (self.root / "target/upgrade-fails").unlink()
        self.verify(0, "run")
        self.assertEqual(self.take_ran(), ["install", "upgrade", "destroy"])
