"""Checks the deployment files without Docker, Kubernetes or a running systemd. `cargo xtask deploy check` runs it.

As root on Linux, it also runs the containers of the Compose file and of the Helm chart: each in a network namespace, with
the files of the image as its root directory, and with the user, variables, arguments and probes that the files give it.

Usage: check.py BINARY [--distribution] [unittest options]. HELM and COMPOSE name these tools, if they are installed.
"""

import gzip
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import kubernetes_validate
import yaml

DEPLOY = Path(__file__).resolve().parent
CHART = DEPLOY / "helm/clusterkit"
BINARY_BYTES_MAX = 30_000_000
DEADLINE_SECONDS = 120
KUBERNETES_VERSION = "1.32"
HELM, COMPOSE = os.environ.get("HELM"), os.environ.get("COMPOSE")
BINARY = Path(sys.argv[1]).resolve()
IS_DISTRIBUTION = "--distribution" in sys.argv
IS_ISOLATED = "CHECK_IS_ISOLATED" in os.environ
NOT_ISOLATED = "needs root, `ip`, and a kernel that allows namespaces"
needs_debian = unittest.skipUnless(Path("/etc/debian_version").exists(), "the image and the package are built on Debian or Ubuntu")


def run(*command, **options):
    """Runs a command that must succeed, and returns its standard output."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=300, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def eventually(attempt):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        try:
            return attempt()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def probe(url):
    """Sends a request as the kubelet does. Raises `HTTPError` unless the response is a success."""
    try:
        build_opener(ProxyHandler({})).open(url, timeout=10).close()
    except HTTPError as error:
        error.close()
        raise


def render(*values, release="kv", namespace="shop"):
    """Returns the objects of the chart, after checking them against the schema of Kubernetes."""
    options = [word for value in ("tokenSecret=token", *values) for word in ("--set-json" if '"' in value else "--set", value)]
    objects = [found for found in yaml.safe_load_all(run(HELM, "template", release, CHART, "-n", namespace, *options)) if found]
    run(HELM, "lint", "--strict", CHART, *options)
    for found in objects:
        kubernetes_validate.validate(found, KUBERNETES_VERSION, strict=True)
    return {found["kind"]: found for found in objects}


class Case(unittest.TestCase):
    def setUp(self):
        # The system's temporary directory may allow neither programs nor devices.
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory(dir=BINARY.parent)))

    def assert_has_licences(self, root):
        """Checks the licences below the root directory of the image or the package, with one example of each kind."""
        directory = root / "usr/share/doc/clusterkit"
        parts = re.split(r"^======== (\S+).*\n", (directory / "copyright").read_text(), flags=re.MULTILINE)
        sections = dict(zip(parts[1::2], parts[2::2]))
        for name, expected in [
            ("ClusterKit", "The ClusterKit authors"),
            ("Libraries", "uplot:"),
            ("glibc,", "GNU LESSER GENERAL PUBLIC LICENSE"),
            ("tokio", "Tokio Contributors"),
            ("ring", "third_party/fiat/LICENSE"),
            ("granit-parser", "Copyright (c) 2015 Chen Yuheng"),
            ("openraft", "authors = "),
            ("futures-channel", "Redistributions in binary form must reproduce"),
            ("tracing-subscriber", "Rich Felker"),
            ("openraft-rt", "Copyright (c) Tokio Contributors"),
            ("miniz_oxide", "Frommi"),
        ]:
            self.assertIn(expected, sections[name])
        self.assertNotIn("clusterkit-core", sections)
        self.assertIn("Standard Library", (directory / "COPYRIGHT-library.html").read_text())


class Files(Case):
    @unittest.skipUnless(IS_DISTRIBUTION, "the binary for distribution was not built")
    def test_the_binary_is_static_stripped_and_small(self):
        print(f"{BINARY.stat().st_size:,} bytes", end=" ... ", file=sys.stderr)
        self.assertLessEqual(BINARY.stat().st_size, BINARY_BYTES_MAX)
        self.assertNotRegex(run("readelf", "--sections", "--dynamic", "--wide", BINARY), r"NEEDED|\.symtab|\.debug_info")

    @unittest.skipUnless(shutil.which("systemd-analyze"), "systemd is not installed")
    def test_systemd_accepts_the_unit(self):
        unit = self.directory / "clusterkit.service"
        unit.write_text((DEPLOY / "systemd" / unit.name).read_text().replace("/usr/bin/clusterkit", str(BINARY)))
        # Unknown settings are only warnings.
        done = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True)
        self.assertEqual((done.returncode, [line for line in done.stderr.splitlines() if unit.name in line]), (0, []))

    def test_the_unit_overrides_no_setting_of_the_configuration_file(self):
        self.assertEqual(re.findall(r" --[\w-]+", (DEPLOY / "systemd/clusterkit.service").read_text()), [" --config"])

    @needs_debian
    def test_the_image_has_licences(self):
        run(DEPLOY / "image-files.sh", BINARY, self.directory)
        self.assert_has_licences(self.directory)

    @needs_debian
    def test_the_package_has_licences_working_completions_and_man_pages(self):
        package = run(DEPLOY / "debian/build.sh", BINARY, self.directory, env={**os.environ, "COMPRESSION_LEVEL": "1"})
        files = self.directory / "files"
        run("dpkg-deb", "--extract", package.strip(), files)
        self.assertIn("clusterkit", run(files / "usr/bin/clusterkit", "version"))
        self.assertTrue((files / "usr/lib/systemd/system/clusterkit.service").exists())
        self.assert_has_licences(files)
        complete = 'source "$0"; COMP_WORDS=(clusterkit node dr); COMP_CWORD=2; _clusterkit clusterkit dr node; echo $COMPREPLY'
        self.assertEqual(run("bash", "-c", complete, files / "usr/share/bash-completion/completions/clusterkit"), "drain\n")
        page = gzip.decompress((files / "usr/share/man/man1/clusterkit-node-drain.1.gz").read_bytes())
        self.assertIn(rb"\-\-dry\-run", page)

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_the_chart_is_valid_with_all_options(self):
        render("tls.publicSecret=tls", "previousReplicas=5", "drainsNodes=false")
        self.assertRaisesRegex(AssertionError, "drainsNodes=false", render, "tls.publicSecret=tls", "previousReplicas=5")
        objects = render("tls.hosts={kv.example}", "storage.className=fast", "previousReplicas=5", "caKey=ca")
        self.assertEqual(sorted(objects), ["ConfigMap", "Job", "PodDisruptionBudget", "Service", "StatefulSet"])
        drains = objects["Job"]["spec"]["template"]["spec"]["initContainers"]
        self.assertEqual([container["args"][2] for container in drains], ["kv-4", "kv-3"] * 2)
        self.assertEqual(drains[0]["args"][-2:], ["--ca", "/etc/clusterkit/token/ca"])
        self.assertNotIn("Job", render("replicas=0", "previousReplicas=3", "recover=null"))
        self.assertRaisesRegex(AssertionError, "stopped cluster", render, "recover.pod=kv-0")
        self.assertRaisesRegex(AssertionError, "such as kv-0", render, "replicas=0", "recover.pod=other-0")
        self.assertRaisesRegex(AssertionError, "no effect", render, "settings.data_dir=/mnt")
        (container,) = render("listenHost=[::]")["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        self.assertIn({"name": "CK_HTTP_ADDR", "value": "[::]:8080"}, container["env"])

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_the_chart_refuses_values_that_would_be_misread(self):
        for value in "replicas=", "replicas=null", "replicas=three", "replicas=-1":
            self.assertRaisesRegex(AssertionError, "replicas must be", render, value, "previousReplicas=3")
        self.assertRaisesRegex(AssertionError, "quote image.tag", render, 'image={"tag":1.10}')
        self.assertRaisesRegex(AssertionError, "shorter name", render, release="k" * 53)
        (container,) = render("image.tag=20270109")["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        self.assertEqual(container["image"], "clusterkit:20270109")

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_long_names_give_valid_and_distinct_cluster_names(self):
        def cluster_name(namespace):
            return yaml.safe_load(render(namespace=namespace)["ConfigMap"]["data"]["clusterkit.yaml"])["cluster_name"]

        self.assertEqual(cluster_name("n" * 61), "kv." + "n" * 61)
        names = {cluster_name("n" * length) for length in (62, 63)}
        self.assertEqual([len(name) for name in names], [64, 64])

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_jobs_meet_resource_quotas_and_the_node_affinity(self):
        term = {"matchExpressions": [{"key": "kubernetes.io/arch", "operator": "In", "values": ["arm64"]}]}
        affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
        for values in ["previousReplicas=4"], ["replicas=0", "recover.pod=kv-0"]:
            pod = render(f"affinity={json.dumps(affinity)}", *values)["Job"]["spec"]["template"]["spec"]
            self.assertEqual(pod.get("affinity"), affinity)
            for container in pod["containers"] + pod.get("initContainers", []):
                self.assertIn("limits", container.get("resources", {}))

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_the_grace_period_covers_the_wait_and_the_stop(self):
        for values, seconds in ([], 165), (["stopSeconds=400"], 520), (["stopSeconds=null"], 165):
            self.assertEqual(render(*values)["StatefulSet"]["spec"]["template"]["spec"]["terminationGracePeriodSeconds"], seconds)


@needs_debian
@unittest.skipUnless(IS_ISOLATED, NOT_ISOLATED)
class Containers(Case):
    """Runs the image as a container engine would."""

    def setUp(self):
        super().setUp()
        stage = (DEPLOY / "Dockerfile").read_text().split("FROM scratch\n")[1]
        self.image = dict(line.split(" ", 1) for line in stage.splitlines())
        self.hosts, self.containers = {}, {}
        run(DEPLOY / "image-files.sh", BINARY, self.directory / "image")
        # Engines provide these devices.
        (self.directory / "image/dev").mkdir()
        run("cp", "--archive", "/dev/null", "/dev/random", "/dev/urandom", self.directory / "image/dev")
        if not IS_DISTRIBUTION:
            # The loader needs its cache to find libraries in other than the default directories, such as those of a newer GCC.
            libraries = re.findall(r"(/\S+) \(", run("ldd", BINARY))
            run("cp", "--parents", "--dereference", "/etc/ld.so.cache", *libraries, self.directory / "image")
        run("ip", "link", "add", "bridge0", "up", "type", "bridge")
        self.addCleanup(run, "ip", "link", "delete", "bridge0")
        run("ip", "address", "add", "10.9.0.254/24", "dev", "bridge0")

    def create(self, name, address, variables, files=()):
        """Creates a container, or replaces its variables and files."""
        root = self.directory / name
        if name not in self.containers:
            run("cp", "--archive", "--link", self.directory / "image", root)
            run("chown", self.image["USER"], root / "data", root / "tmp")
            run("ip", "netns", "add", name)
            self.addCleanup(run, "ip", "netns", "delete", name)
            run("ip", "link", "add", name, "up", "master", "bridge0", "type", "veth", "peer", "eth0", "netns", name)
            run("ip", "-n", name, "-batch", "-", input=f"address add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")
        hosts = "".join(f"{ip} {host}\n" for host, ip in self.hosts.items())
        for path, text in {"/etc/hosts": hosts, **dict(files)}.items():
            (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            (root / path[1:]).write_text(text)
        variables = {**dict(word.split("=") for word in self.image["ENV"].split()), **variables}
        environment = ["env", "-i", *(f"{key}={value}" for key, value in variables.items())]
        chroot = [shutil.which("chroot"), f"--userspec={self.image['USER']}", root]
        self.containers[name] = ["ip", "netns", "exec", name, *environment, *chroot]

    def start(self, name, arguments=None):
        command = self.containers[name] + json.loads(self.image["ENTRYPOINT"]) + (arguments or json.loads(self.image["CMD"]))
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def execute(self, name, *command):
        return run(*self.containers[name], *command)

    def create_pod(self, name, address, pod, container, files):
        variables = {}
        for variable in container.get("env", []):
            value = name if "valueFrom" in variable else variable["value"]
            variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], value)
        sources = {
            volume["name"]: volume["secret"]["secretName"] if "secret" in volume else volume["configMap"]["name"]
            for volume in pod["volumes"]
        }
        mounted = {
            f"{mount['mountPath']}/{key}": text
            for mount in container["volumeMounts"]
            for key, text in files.get(sources.get(mount["name"]), {}).items()
        }
        self.create(name, address, variables, mounted)

    @unittest.skipUnless(COMPOSE, "Docker Compose is not installed")
    def test_the_nodes_of_the_compose_file_form_a_cluster(self):
        configuration = run(COMPOSE, "--file", DEPLOY / "compose.yaml", "--profile", "monitoring", "config", "--format", "json")
        services = json.loads(configuration)["services"]
        for service in services.values():
            self.assertEqual({port["host_ip"] for port in service["ports"]}, {"127.0.0.1"})
            self.assertTrue(all(Path(volume["source"]).exists() for volume in service["volumes"] if volume["type"] == "bind"))
        self.hosts = {name: f"10.9.0.{name[-1]}" for name in services if name.startswith("node-")}
        health_command = json.loads(self.image["HEALTHCHECK"].split(" CMD ")[1])
        for name, address in self.hosts.items():
            self.create(name, address, services[name]["environment"])
        self.start("node-1")
        eventually(lambda: self.assertRaisesRegex(AssertionError, "not ready", self.execute, "node-1", *health_command))
        self.start("node-2"), self.start("node-3")
        for name in self.hosts:
            eventually(lambda: self.execute(name, *health_command))
        self.execute("node-1", "clusterkit", "kv", "put", "greeting", "hello", "--url", "http://node-2:8080")
        self.assertEqual(self.execute("node-3", "clusterkit", "kv", "get", "greeting").strip(), "hello")

    def test_the_image_can_run_a_temporary_cluster(self):
        self.create("bench", "10.9.0.1", {})
        proc = self.directory / "bench/proc"
        proc.mkdir()
        run("mount", "--types", "proc", "none", proc)
        self.addCleanup(run, "umount", proc)
        self.execute("bench", "clusterkit", "bench", "kv", "--nodes", "1", "--partitions", "4", "--requests", "10", "--keys", "10")

    def start_pods(self, numbers, *values):
        """Starts pods of the chart, waits until they are ready, and returns their container. Pods keep their volumes."""
        objects = render("settings.partitions=8", "settings.segment_size=8MiB", "settings.shutdown_delay=0s", *values)
        pod = objects["StatefulSet"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        for number in numbers:
            self.create_pod(f"kv-{number}", f"10.9.0.{number + 1}", pod, container, {"kv": objects["ConfigMap"]["data"], **self.secrets})
            self.processes[number] = self.start(f"kv-{number}", container["args"])
        for number in numbers:
            self.wait_for_probes(f"10.9.0.{number + 1}", container)
        return container

    @unittest.skipUnless(HELM, "Helm is not installed")
    def test_the_pods_of_the_chart_form_a_cluster_grow_restart_shrink_and_recover(self):
        self.hosts = {f"kv-{number}.kv-nodes.shop.svc.cluster.local": f"10.9.0.{number + 1}" for number in range(4)}
        self.hosts |= {"kv": "10.9.0.1", "kv-nodes": "10.9.0.2"}
        self.secrets, self.processes = {"token": {"token": run(BINARY, "token", "create", "--founding")}}, {}
        self.start_pods([0, 1, 2])
        container = self.start_pods([3], "replicas=4")
        self.assertRaisesRegex(AssertionError, "no token", self.execute, "kv-0", "clusterkit", "status")

        # The other pods have a DNS outage from here on, and must still reach the restarted pod.
        for number in [0, 2, 3]:
            (self.directory / f"kv-{number}/etc/hosts").write_text("")
        eventually(lambda: self.execute("kv-1", *container["lifecycle"]["preStop"]["exec"]["command"]))
        self.processes[1].terminate()
        self.assertEqual(self.processes[1].wait(DEADLINE_SECONDS), 0)
        self.processes[1] = self.start("kv-1", container["args"])
        self.wait_for_probes("10.9.0.2", container)

        # The fifth pod has never started.
        job = render("previousReplicas=5")["Job"]["spec"]["template"]["spec"]
        self.create_pod("job", "10.9.0.9", job, job["containers"][0], self.secrets)
        outputs = [self.execute("job", "clusterkit", *step["args"]) for step in job["initContainers"] + job["containers"]]
        self.assertIn("kv-4 is not a member", outputs[0])
        self.assertIn("kv-3 has left the cluster", outputs[1])
        self.assertEqual(self.processes[3].wait(DEADLINE_SECONDS), 0)
        self.recover_from_one_volume()

    def recover_from_one_volume(self):
        token = ["--token-file", "/etc/clusterkit/token/token"]
        self.execute("kv-1", "clusterkit", "kv", "put", "greeting", "hello", *token)
        self.execute("kv-1", "clusterkit", "status", "--wait", "healthy", *token)
        self.processes[0].kill(), self.processes[2].kill()
        # Without a majority, the last pod isn't ready, and only the headless Service reaches it.
        eventually(lambda: self.assertRaisesRegex(HTTPError, "503", probe, "http://10.9.0.2:8080/readyz"))
        read = ["clusterkit", "kv", "get", "greeting", "--read", "any", "--url", "https://kv-nodes:8080", *token]
        eventually(lambda: self.assertEqual(self.execute("kv-1", *read).strip(), "hello"))
        for process in self.processes.values():
            process.kill()
            process.wait()
        for confirmed, expected in [("false", "Nothing was changed"), ("true", r"new cluster (\w+)\.")]:
            job = render("replicas=0", "recover.pod=kv-1", f"recover.confirmed={confirmed}")["Job"]["spec"]["template"]["spec"]
            self.assertEqual(job["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-kv-1")
            output = self.execute("kv-1", "clusterkit", *job["containers"][0]["args"])
            self.assertRegex(output, expected)
        cluster_id = f'settings.cluster_id="{re.search(expected, output)[1]}"'
        self.start_pods([1], cluster_id)
        for name in ["kv-0", "kv-2"]:
            shutil.rmtree(self.directory / name / "data/node")
        self.start_pods([0, 2], cluster_id)
        self.assertEqual(eventually(lambda: self.execute("kv-0", "clusterkit", "kv", "get", "greeting", *token)).strip(), "hello")

    def wait_for_probes(self, address, container):
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for name in ["startupProbe", "livenessProbe", "readinessProbe"]:
            request = container[name]["httpGet"]
            eventually(lambda: probe(f"http://{address}:{ports[request['port']]}{request['path']}"))


def isolate():
    """Starts this program again with its own network and mounts, so that nothing outlives it. Returns if that isn't allowed."""
    setup = 'mkdir -p /run/netns && mount -t tmpfs none /run/netns && ip link set lo up && exec "$@"'
    isolated = ["unshare", "--net", "--mount", "sh", "-c", setup, "sh"]
    if shutil.which("unshare") and subprocess.run([*isolated, "true"], capture_output=True).returncode == 0:
        os.execvpe("unshare", [*isolated, sys.executable, *sys.argv], {**os.environ, "CHECK_IS_ISOLATED": "1"})


if __name__ == "__main__":
    if not IS_ISOLATED:
        isolate()
    unittest.main(argv=[sys.argv[0], *(word for word in sys.argv[2:] if word != "--distribution")], verbosity=2)
