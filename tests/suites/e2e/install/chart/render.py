"""render.py HELM CHART VALUES_JSON [--check] [HELM_FLAG...]: prints the chart's objects as a JSON list.

With --check it also lints the chart and validates the objects. `.ci/chart-tools` installs the tools.
"""

import json
import subprocess
import sys

import yaml

YAML_RULES = "{extends: relaxed, rules: {line-length: disable, indentation: disable}}"


def run(*command: str, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout


def validate(chart: str, text: str) -> None:
    import kubernetes_validate

    run(sys.executable, "-m", "check_jsonschema", "--check-metaschema", f"{chart}/values.schema.json")
    run(sys.executable, "-m", "yamllint", "--strict", "-d", YAML_RULES, "-", stdin=text)
    for item in yaml.safe_load_all(text):
        # Kubernetes has no schema for these custom resources.
        if item["kind"] not in ("ServiceMonitor", "PrometheusRule"):
            kubernetes_validate.validate(item, "1.34", strict=True)


def main(helm: str, chart: str, values: str, *flags: str) -> None:
    is_checked = flags[:1] == ("--check",)
    flags = flags[1:] if is_checked else flags
    text = run(helm, "template", "dfnode", chart, "-n", "p2p", "-f", "-", *flags, stdin=values)
    if is_checked:
        run(helm, "lint", "--strict", chart, "-f", "-", *flags, stdin=values)
        validate(chart, text)
    json.dump(list(yaml.safe_load_all(text)), sys.stdout)


main(*sys.argv[1:])
