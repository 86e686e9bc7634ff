# ${COMMENTS} are free
node: { name: "${NODE}", address: ${1} }
log:
  access: /var/log/lbd/
    ${NODE}.log
