# shellcheck shell=bash
# A box serves after a boot with its clock years behind or ahead, and again after the clock has been corrected.
. "$(dirname "$0")/../cluster.sh"

# kubectl on this machine rejects the guest's certificates while the clocks differ.
serves() { expect 'web-*' fetch 1 "$address:8000"; }

has_valid_kubelet_certificate() {
  field configmap/kube-root-ca.crt '{.data.ca\.crt}' | put 1 /root/ca.crt
  on 1 'openssl s_client -brief -verify_return_error -CAfile /root/ca.crt 192.0.2.1:10250 </dev/null'
}

# systemd moves a hardware clock that is behind to its own build date, so a unit sets the time: OFFSET
boot_with_clock() {
  printf '%s\n' '[Unit]' 'Before=kybern-server.service kybern-agent.service' '[Service]' 'Type=oneshot' \
    "ExecStart=date --set '$1'" '[Install]' 'WantedBy=multi-user.target' | put 1 /etc/systemd/system/wrong-clock.service
  on 1 'systemctl enable wrong-clock; sync'
  cut_power 1
  boot 1
  eventually on 1 test -e /run/kybern-agent/ready
  on 1 systemctl disable wrong-clock
  expect "$(date --utc --date "$1" +%Y)" on 1 date --utc +%Y
}

correct_clock() {
  on 1 date --set "@$(date +%s)"
  eventually on 1 kybern status
  eventually kubectl rollout restart deployment/web
  kubectl rollout status deployment/web
  eventually serves
  eventually has_valid_kubelet_certificate
  fails prints Pending kubectl get certificatesigningrequests 2>/dev/null
}

start_web
address=$(field service/web '{.spec.clusterIP}')
boot_with_clock '3 years ago'
eventually serves
eventually refuses 'has a clock that is before' on 1 kybern status
correct_clock
boot_with_clock '3 years'
eventually serves
eventually on 1 kybern status
correct_clock
