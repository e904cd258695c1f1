name: aws-parameter-store
kind: store
about: SecureString parameters in AWS Systems Manager Parameter Store
path: The name of the parameter, such as `/prod/orders-db`.
pathPattern: "[A-Za-z0-9_.-]+|(/[A-Za-z0-9_.-]+){1,15}"
formats: [bundle, value]
rights:
  - "`ssm:GetParameter`, `ssm:PutParameter` and `ssm:DeleteParameter` on the parameters."
  - With `kms_key_id`, also `kms:Decrypt`, `kms:Encrypt` and `kms:GenerateDataKey` on the key.
notes:
  - This store needs an access key. It does not use the role of the host or pod, but one key can assume a role in each account.
  - An existing parameter keeps its KMS key and its advanced tier. Without `ssm:DescribeParameters`, set `kms_key_id` and `tier` for that.
  - The check before a rotation sends a write that is meant to fail, which appears in CloudTrail. It does not prove access to the KMS key.
  - The service has no conditional write. A change that another client makes between Revolve's read and its write is lost.
tested: {against: sdk, source: "botocore's signer and its model of the service, and the moto emulator"}

params:
  region: {help: The AWS region., pattern: "[a-z0-9-]+"}
  kms_key_id: {help: "The id, alias or ARN of the KMS key. The default is the parameter's present key, or the account's `aws/ssm` key.", optional: true}
  tier: {help: "The tier. `Standard` holds 4 KB, and the others 8 KB.", choices: [Standard, Advanced, Intelligent-Tiering], default: Standard}
  url: {help: The endpoint of Systems Manager., default: "https://ssm.{{ params.region }}.amazonaws.com"}
  role_arn: {help: "A role to assume, as for another account. Only an admin may set it.", pattern: "arn:[a-z-]+:iam::[0-9]{12}:role/\\S+", optional: true}
  external_id: {help: The external id that the role's trust policy requires., optional: true}
  sts_url: {help: "Overrides the region's endpoint of STS, where the role is assumed.", optional: true}
access:
  access_key_id: {help: The id of an access key.}
  secret_access_key: {help: The secret of the access key.}
  session_token: {help: The token of temporary credentials., optional: true}
hosts: ["{{ params.url }}"]
headers: {Content-Type: application/x-amz-json-1.1}
auth:
  sigv4:
    region: "{{ params.region }}"
    service: ssm
    accessKeyId: "{{ access.access_key_id }}"
    secretAccessKey: "{{ access.secret_access_key }}"
    sessionToken: "{{ access.session_token }}"
    roleArn: "{{ params.role_arn }}"
    externalId: "{{ params.external_id }}"
    stsUrl: "{{ params.sts_url }}"
errors:
  - {when: "body.__type in ['UnrecognizedClientException', 'InvalidSignatureException', 'ExpiredTokenException']", class: wrong-credential}
  - {when: body.__type == 'ThrottlingException', class: rate-limited}
  - {when: "body.__type in ['TooManyUpdates', 'ParameterAlreadyExists']", class: retryable}

read:
  requests:
    - url: "{{ params.url }}/"
      headers: {X-Amz-Target: AmazonSSM.GetParameter}
      json: {Name: "{{ path }}", WithDecryption: true}
      success: status == 200 or body.__type == 'ParameterNotFound'
  value: body.Parameter.Value if status == 200 else none
  revision: body.Parameter.Version

write:
  requests:
    - &present
      when: exists
      url: "{{ params.url }}/"
      headers: {X-Amz-Target: AmazonSSM.DescribeParameters}
      json: {ParameterFilters: [{Key: Name, Option: Equals, Values: ["{{ path }}"]}]}
      success: status == 200 or body.__type == 'AccessDeniedException'
      set: {present: "body.Parameters | default([]) | first"}
    - &settings
      set:
        key: params.kms_key_id or (present.KeyId if present and 'KeyId' in present else none)
        tier: "'Advanced' if present and present.Tier == 'Advanced' else params.tier"
    - &put
      url: "{{ params.url }}/"
      headers: {X-Amz-Target: AmazonSSM.PutParameter}
      json:
        Name: "{{ path }}"
        Value: "{{ value }}"
        Type: SecureString
        Overwrite: "{{ exists }}"
        KeyId: "{{ key }}"
        Tier: "{{ tier }}"

delete:
  requests:
    - &delete
      url: "{{ params.url }}/"
      headers: {X-Amz-Target: AmazonSSM.DeleteParameter}
      json: {Name: "{{ path }}"}
      success: status == 200 or body.__type == 'ParameterNotFound'

check:
  requests:
    - *present
    - *settings
    - when: value | length > (4096 if tier == 'Standard' else 8192)
      fail: the value is too large for the tier `{{ tier }}`; change `tier`, or use Secrets Manager
    # This write needs the permission, but cannot succeed: its value does not match its pattern.
    - <<: *put
      json: {Name: "{{ path }}", Value: "{}", AllowedPattern: ^never$, Type: SecureString, Overwrite: false, KeyId: "{{ key }}"}
      success: status == 200 or body.__type in ['ParameterPatternMismatchException', 'ParameterAlreadyExists']
    # Emulators ignore the pattern, and create the parameter.
    - <<: *delete
      when: status == 200 and not exists
