"""render.py CHART VALUES_JSON [--check]: prints the chart's objects as a JSON list.

With --check it also lints the chart and validates the objects. `.ci/chart-tools` installs the tools.
"""

import json
import shutil
import subprocess
import sys

import yaml

RELEASE, NAMESPACE = "dfnode", "p2p"
HELM = shutil.which("helm") or shutil.which("helm", path=f"{sys.prefix}/helm/bin")
YAML_RULES = "{extends: relaxed, rules: {line-length: disable, indentation: disable}}"


def run(*command, stdin=""):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout


def render(chart, values):
    if HELM:
        return run(HELM, "template", RELEASE, chart, "-n", NAMESPACE, "-f", "-", stdin=values)
    import helm_python

    loaded = helm_python.Chart.load(chart)
    loaded.validate_schema(json.loads(values))
    files = loaded.render(json.loads(values), name=RELEASE, namespace=NAMESPACE)
    return "".join(f"---\n{text.strip()}\n" for name, text in files.items() if name.endswith(".yaml") and text.strip())


def lint(chart, values):
    if HELM:
        run(HELM, "lint", "--strict", chart, "-f", "-", stdin=values)
        return
    import helm_python

    if errors := helm_python.lint(chart, json.loads(values), strict=True)["errors"]:
        sys.exit(str(errors))


def validate(chart, text):
    import kubernetes_validate

    run(sys.executable, "-m", "check_jsonschema", "--check-metaschema", f"{chart}/values.schema.json")
    run(sys.executable, "-m", "yamllint", "--strict", "-d", YAML_RULES, "-", stdin=text)
    for item in yaml.safe_load_all(text):
        # Kubernetes has no schema for this custom resource.
        if item["kind"] != "ServiceMonitor":
            kubernetes_validate.validate(item, "1.34", strict=True)


def main(chart, values, *flags):
    text = render(chart, values)
    if "--check" in flags:
        lint(chart, values)
        validate(chart, text)
    json.dump(list(yaml.safe_load_all(text)), sys.stdout)


main(*sys.argv[1:])
