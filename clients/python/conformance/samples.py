"""Runs each Python code block of a Markdown file as a program. Anything on standard error is a failure."""

import re
import subprocess
import sys
from pathlib import Path

SAMPLE_TIMEOUT = 60

samples = re.findall(r"^```python\n(.*?)^```$", Path(sys.argv[1]).read_text("utf-8"), re.MULTILINE | re.DOTALL)
if not samples:
    sys.exit("found no samples")
for number, sample in enumerate(samples, 1):
    print(f"sample {number} of {len(samples)}", flush=True)
    ended = subprocess.run([sys.executable, "-c", sample], stderr=subprocess.PIPE, text=True, timeout=SAMPLE_TIMEOUT)
    if ended.returncode or ended.stderr:
        sys.exit(f"sample {number} failed:\n{ended.stderr}")
