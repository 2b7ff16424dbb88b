# shellcheck shell=bash disable=SC2154
# A part of tools/package/test-deploy.sh. No controller runs, so the test creates the pods and sets their status.

step "threads follow the requested processor time"
threads() { render --set "$1" | grep BRECCIA_THREADS | tr -dc 0-9; }
[ "$(threads cpu=500m) $(threads cpu=2500m) $(threads cpu=8) $(threads threads=5)" = "2 3 8 5" ]
[ "$(threads 'env[0].name=BRECCIA_THREADS,env[0].value=7')" = 7 ]

step "pods get their zones only where Kubernetes can provide them"
zoned() { render --set zones.enabled=true --kube-version "$@"; }
[[ $(zoned 1.35.0) = *DoNotSchedule*BRECCIA_ZONE*"metadata.labels['topology.kubernetes.io/zone']"* ]]
[[ $(zoned 1.34.0) = *"needs Kubernetes 1.35"* ]]
[[ $(zoned 1.29.0 --set zones.fieldPath=spec.nodeName) = *BRECCIA_ZONE*spec.nodeName* ]]
unzoned=$(render --set zones=null)
[[ $unzoned != *BRECCIA_ZONE* ]]

step "an upgrade does not stop a second pod"
set_ready() { # STATUS POD...
  for pod in "${@:2}"; do
    kubectl patch "pod/rolled-$pod" --subresource status >/dev/null \
      --patch "{\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"$1\"}]}}"
  done
}
upgrade() { helm upgrade rolled packaging/helm --reuse-values --set "$1" 2>&1; }
{
  helm install rolled packaging/helm --set image=one
  kubectl create serviceaccount default
  for pod in 0 1 2; do kubectl run "rolled-$pod" --image one 2>/dev/null; done
  upgrade image=none-is-ready
  set_ready True 0 1
  upgrade image=the-last-is-down
  set_ready True 2
  set_ready False 1
  [[ $(upgrade image=two) = *"rolled-1 is not ready"* ]]
  upgrade nodes=4
  upgrade nodes=3,image=two,updateStrategy=OnDelete
  [[ $(upgrade updateStrategy=RollingUpdate) = *"rolled-1 is not ready"* ]]
  set_ready True 1
  upgrade updateStrategy=RollingUpdate
} >>"$work/helm.log"

step "a rollback waits for its check"
helm rollback rolled 1 --timeout 3s >>"$work/helm.log" 2>&1 && false
[ "$(kubectl get statefulset/rolled -o jsonpath='{.spec.template.spec.containers[0].image}')" = two ]
[ "$(kubectl get job/rolled-rollback-check -o jsonpath='{.spec.template.spec.containers[0].args[*]}')" = \
  "probe rolled-0.rolled-nodes.default.svc:7400 rolled-1.rolled-nodes.default.svc:7400" ]
[ "$(grep -c PodSecurity "$work/helm.log")" = 0 ]
